/**
 * The work of a call goes on when its caller has stopped waiting, and keeps the request. Limits on open calls no longer see it, so it is
 * counted here.
 */
import { ControllerError } from '../../protocol/controller/service.ts'

/** For each user: thousands of small calls, or a few large ones. */
const BYTES_MAX = 32 * 1024 * 1024
const CALL_BYTES = 4096
/** A request of many small parts takes so much more memory once it is decoded. */
const DECODED_PER_BYTE = 32

export class AbandonedWork {
  /** By user, or by connection if nobody is asked who they are. */
  readonly #bytes = new Map<unknown, number>()

  /** Throws if no more calls may begin for now. */
  check(whose: unknown): void {
    if ((this.#bytes.get(whose) ?? 0) < BYTES_MAX) return
    const problem = 'Too many calls that you have given up are still being carried out. Try again later'
    throw new ControllerError('unavailable', problem)
  }

  add(whose: unknown, request: { bytes: number; headerBytes: number }, work: Promise<unknown>): void {
    const bytes = CALL_BYTES + request.headerBytes + request.bytes * DECODED_PER_BYTE
    this.#count(whose, bytes)
    const giveBack = (): void => this.#count(whose, -bytes)
    work.then(giveBack, giveBack)
  }

  #count(whose: unknown, bytes: number): void {
    const sum = (this.#bytes.get(whose) ?? 0) + bytes
    if (sum === 0) this.#bytes.delete(whose)
    else this.#bytes.set(whose, sum)
  }
}
