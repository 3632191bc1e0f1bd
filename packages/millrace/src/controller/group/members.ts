/**
 * The readers of a group as the server knows them, and a way to write for them. Unlike the copies of the state that readers have
 * (client/group/state/synchronizer.ts), it bears anything that somebody may have written there.
 */
import type { Host } from '../../base/host.ts'
import { Backoff } from '../../base/waiting.ts'
import type { GroupLog } from '../../client/group/state/log.ts'
import { GroupReaders } from '../../protocol/reader-group/group-readers.ts'
import type { GroupUpdate } from '../../protocol/reader-group/group-updates.ts'

export class GroupMembers {
  readonly #host: Host
  readonly #log: GroupLog
  #readers = new GroupReaders()
  /** The next change to read starts at this offset of the log. */
  #end: number | undefined
  /** Settles when the last waiting call has finished. */
  #turn: Promise<unknown> = Promise.resolve()

  constructor(host: Host, log: GroupLog) {
    this.#host = host
    this.#log = log
  }

  get size(): number {
    return this.#readers.size
  }

  /** Writes what `decide` returns. That is called again if others have written meanwhile. */
  update(decide: (readers: GroupReaders) => readonly GroupUpdate[]): Promise<void> {
    const turn = this.#turn.then(() => this.#update(decide))
    this.#turn = turn.catch(() => undefined)
    return turn
  }

  async #update(decide: (readers: GroupReaders) => readonly GroupUpdate[]): Promise<void> {
    const backoff = new Backoff(this.#host)
    let end = await this.#fetch()
    for (;;) {
      const updates = decide(this.#readers)
      if (updates.length === 0) return
      // What is written is read with the next fetch.
      if ((await this.#log.append({ kind: 'updates', updates }, end)) !== undefined) return
      const known = end
      end = await this.#fetch()
      // The store may refuse because of an append that it has not synced yet, and does not show until then.
      if (end === known) await backoff.wait()
    }
  }

  /** Resolves with the end of the log. */
  async #fetch(): Promise<number> {
    const end = this.#end === undefined ? 'truncated' : await this.#read(this.#end)
    if (end !== 'truncated') return end
    this.#readers = new GroupReaders()
    const next = await this.#read(await this.#log.start())
    if (next === 'truncated') throw new Error('The state was truncated while it was read')
    return next
  }

  #read(from: number): Promise<number | 'truncated'> {
    this.#end = from
    return this.#log.read(from, (payload, { end }) => {
      this.#readers.apply(payload)
      this.#end = end
    })
  }
}
