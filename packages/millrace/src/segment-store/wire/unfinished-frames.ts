/**
 * Limits the memory of frames that have arrived only in part, and of appends that wait for the disk. A frame may have 16 MiB, and clients
 * may take their time, so many clients that never finish a frame could take all memory. Beyond the limit, a connection goes on only
 * if there is room for what its frame lacks. The others wait, and a connection that sends next to nothing meanwhile is closed.
 *
 * A connection that waits keeps what it has sent, and there may be tens of thousands. So whoever has used up their share of a second, larger
 * limit loses each connection that begins a further frame. Strangers never wait: they have only such a limit, a small one of their own.
 */
import type { Clock, Timer } from '../../base/host.ts'
import { FairShare } from '../../base/fair-share.ts'

/** So much is part of what any connection takes. A first request, which shows the token, is rarely longer. */
const FREE_BYTES = 4 * 1024
/** Smaller frames never wait. Most frames are smaller. */
const SMALL_BYTES = 64 * 1024
/** For a thousand connections of one user that wait, each after one read. */
const WAITING_BYTES_MAX = 384 * 1024 * 1024
/** One region has room for the largest frame. */
const STRANGER_BYTES_MAX = 32 * 1024 * 1024
/** A frame gets at most this part of the room that is left, so that small ones find some beside large ones on slow links. */
const SHARE_MAX = 1 / 4
/**
 * What has to arrive of a frame in this time while others wait, or its connection is closed. A few clients that send a byte now and then
 * could keep the room for ever.
 */
const CHECK_MS = 10_000
const CHECK_BYTES_MIN: number = 64 * 1024

/** A connection that receives frames. */
export interface Sender {
  /** Whose it is; undefined if nobody knows. */
  readonly user: string | undefined
  /** Where it comes from, if it has still to show a token. */
  readonly strangerFrom: string | undefined
  /** The controller must not lose its connection because of others. */
  readonly isInside: boolean
  /** Makes the connection wait, or lets it go on. */
  setCrowded(crowded: boolean): void
  /** Whether the server itself takes nothing from the connection, since the disk has to catch up. */
  readonly awaitsDisk: boolean
  fail(error: Error): void
}

interface Frame {
  readonly user: string | undefined
  /** What has arrived. */
  bytes: number
  /** What the whole frame has, as far as is known. */
  size: number
  /** How much of it may arrive while not all connections can go on. */
  granted: number
  /** What it has taken of the room. */
  share: number
  waits: boolean
  /** What has arrived since the last check. Infinite if the connection had no fair chance to send. */
  arrived: number
}

/** What a connection has, or was granted, of the second limit. */
interface Holding {
  readonly shares: FairShare<string | undefined>
  readonly whose: string | undefined
  readonly bytes: number
}

export class UnfinishedFrames {
  readonly #clock: Clock
  readonly #bytesMax: number
  /** The frames that may have to wait, oldest first. */
  readonly #frames = new Map<Sender, Frame>()
  #total = 0
  /** What frames may take beyond the limit, so that they can be completed: as much again. A user leaves some to the others. */
  readonly #room: FairShare<string | undefined>
  readonly #holdings = new Map<Sender, Holding>()
  readonly #ofUsers: FairShare<string | undefined>
  readonly #ofStrangers = new FairShare<string | undefined>(STRANGER_BYTES_MAX)
  #isShareDue = false
  /** Set while connections wait. */
  #timer: Timer | undefined

  constructor(options: { clock: Clock; bytesMax: number }) {
    this.#clock = options.clock
    this.#bytesMax = options.bytesMax
    this.#room = new FairShare(options.bytesMax)
    this.#ofUsers = new FairShare(2 * options.bytesMax + WAITING_BYTES_MAX)
  }

  /** What has arrived of large frames, and of those of strangers. */
  get bytes(): number {
    return this.#total + this.#ofStrangers.taken
  }

  /** Notes how many such bytes a connection has now, 0 if it was closed, and how many its frame lacks. May close the connection. */
  note(sender: Sender, bytes: number, missing = 0): void {
    const heldBytes = this.#holdings.get(sender)?.bytes ?? 0
    if (heldBytes === 0 && bytes <= FREE_BYTES) return
    const before = this.#frames.get(sender)
    // It is complete. What has come after it belongs to another one.
    if (before !== undefined && bytes < before.bytes) this.#end(sender, before)
    const { shares, whose } = this.#hold(sender, Math.max(bytes, this.#frames.get(sender)?.granted ?? 0))
    if (bytes > heldBytes && !this.#frames.has(sender) && !shares.mayTakeMore(whose) && !sender.isInside) {
      this.#hold(sender, 0)
      return sender.fail(
        new Error('Its client has too much memory in requests that have arrived only in part'),
      )
    }
    if (bytes > SMALL_BYTES && shares === this.#ofUsers) this.#grow(sender, bytes, missing)
  }

  #hold(sender: Sender, bytes: number): Holding {
    const before = this.#holdings.get(sender)
    before?.shares.take(before.whose, -before.bytes)
    const { strangerFrom, user } = sender
    // A server that gets its first user makes strangers of those who had no need of a token.
    const isOfStranger = strangerFrom !== undefined && !this.#frames.has(sender)
    const holding = isOfStranger
      ? { shares: this.#ofStrangers, whose: strangerFrom, bytes }
      : { shares: this.#ofUsers, whose: user, bytes }
    if (bytes <= FREE_BYTES) this.#holdings.delete(sender)
    else {
      this.#holdings.set(sender, holding)
      holding.shares.take(holding.whose, bytes)
    }
    return holding
  }

  #grow(sender: Sender, bytes: number, missing: number): void {
    const frame = this.#frames.get(sender) ?? newFrame(sender.user)
    this.#frames.set(sender, frame)
    this.#total += bytes - frame.bytes
    frame.arrived += bytes - frame.bytes
    frame.bytes = bytes
    frame.size = bytes + missing
    frame.granted = Math.max(frame.granted, bytes)
    if (frame.waits || this.#total <= this.#bytesMax || frame.granted >= frame.size) return
    frame.waits = true
    sender.setCrowded(true)
    this.#shareSoon()
  }

  #end(sender: Sender, frame: Frame): void {
    this.#frames.delete(sender)
    this.#total -= frame.bytes
    this.#room.take(frame.user, -frame.share)
    if (frame.waits) sender.setCrowded(false)
    if (this.#timer !== undefined) this.#shareSoon()
  }

  /** Once for all that happens in a turn of the event loop, since it walks all frames. */
  #shareSoon(): void {
    if (this.#isShareDue) return
    this.#isShareDue = true
    this.#clock.defer(() => {
      this.#isShareDue = false
      this.#share()
    })
  }

  /** Lets connections go on for whose frames there is room. The oldest frame of each user needs none, so that each is completed at some time. */
  #share(): void {
    const isCrowded = this.#total > this.#bytesMax
    const users = new Set<string | undefined>()
    let anyWaits = false
    for (const [sender, frame] of this.#frames) {
      const isOldest = !users.has(frame.user)
      users.add(frame.user)
      if (isCrowded && frame.granted < frame.size) this.#grant(sender, frame, isOldest)
      const waits = isCrowded && frame.granted < frame.size
      anyWaits ||= waits
      if (waits === frame.waits) continue
      frame.waits = waits
      sender.setCrowded(waits)
    }
    if (anyWaits === (this.#timer !== undefined)) return
    this.#timer?.cancel()
    this.#timer = anyWaits ? this.#checkLater() : undefined
  }

  #grant(sender: Sender, frame: Frame, isOldest: boolean): void {
    const more = frame.size - frame.granted
    const room = this.#room.mayTakeMore(frame.user) ? this.#room.total - this.#room.taken : 0
    if (more <= room * SHARE_MAX) {
      frame.share += more
      this.#room.take(frame.user, more)
    } else if (!isOldest || !this.#mayGoBeyond(frame)) return
    frame.granted = frame.size
    this.#hold(sender, frame.granted)
  }

  /** There may be hundreds of users. The oldest frame of all goes on in any case. */
  #mayGoBeyond(frame: Frame): boolean {
    return this.#ofUsers.taken < this.#ofUsers.total || frame === this.#frames.values().next().value
  }

  #checkLater(): Timer {
    return this.#clock.setTimer(CHECK_MS, () => this.#check(), { weak: true })
  }

  #check(): void {
    this.#timer = this.#checkLater()
    for (const [sender, frame] of this.#frames) {
      const isExcused = frame.waits || sender.awaitsDisk
      if (frame.arrived < CHECK_BYTES_MIN && !isExcused)
        sender.fail(
          new Error(
            `Only ${frame.arrived} bytes of a frame arrived in ${CHECK_MS} ms, while other connections waited for it`,
          ),
        )
      frame.arrived = isExcused ? Infinity : 0
    }
  }
}

function newFrame(user: string | undefined): Frame {
  return { user, bytes: 0, size: 0, granted: 0, share: 0, waits: false, arrived: Infinity }
}
