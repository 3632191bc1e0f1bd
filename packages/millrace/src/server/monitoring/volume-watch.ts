/** Watches how full the volume of a server becomes, so that somebody hears of it in time. */
import { type Clock, type Disk, DiskError, type Timer } from '../../base/host.ts'

export interface Volume {
  readonly bytes: number
  readonly freeBytes: number
  /** When it will be full if it goes on as in the last hour; undefined if it does not fill, or has not been watched for long enough. */
  readonly fullInMs: number | undefined
}

interface Measured {
  readonly atMs: number
  readonly freeBytes: number
}

const EACH_MS = 60_000
const KEPT = 60
/** A rate needs that many measurements. */
const ENOUGH = 5
/** The warning comes again at each of these shares, and whenever it was below them meanwhile. */
const WARNINGS: readonly number[] = [0.8, 0.9, 0.95]
/** So much has to become free before the same warning comes again. */
const RELIEF = 0.02

export class VolumeWatch {
  readonly #clock: Clock
  readonly #disk: Pick<Disk, 'space'>
  readonly #directory: string
  readonly #onWarning: (volume: Volume) => void
  #measured: Measured[] = []
  #volume: Volume | undefined
  #warned = 0
  #timer: Timer | undefined
  #closed = false

  constructor(options: {
    clock: Clock
    disk: Pick<Disk, 'space'>
    directory: string
    onWarning: (volume: Volume) => void
  }) {
    this.#clock = options.clock
    this.#disk = options.disk
    this.#directory = options.directory
    this.#onWarning = options.onWarning
  }

  /** Undefined if the system does not say. */
  get volume(): Volume | undefined {
    return this.#volume
  }

  /** Whether it is so full that somebody should look after it. */
  get isNearlyFull(): boolean {
    return this.#volume !== undefined && usedFraction(this.#volume) >= WARNINGS[0]!
  }

  /** Resolves after the first measurement. */
  async start(): Promise<void> {
    await this.#measure()
    if (!this.#closed) this.#timer = this.#clock.setTimer(EACH_MS, () => void this.start(), { weak: true })
  }

  close(): void {
    this.#closed = true
    this.#timer?.cancel()
  }

  async #measure(): Promise<void> {
    let space
    try {
      space = await this.#disk.space(this.#directory)
    } catch (error) {
      if (!(error instanceof DiskError)) throw error
    }
    // Some file systems do not say how large they are.
    if (space === undefined || space.totalBytes === 0) return
    const { totalBytes: bytes, freeBytes } = space
    this.#measured = [...this.#measured, { atMs: this.#clock.monotonicMs(), freeBytes }].slice(-KEPT)
    this.#volume = { bytes, freeBytes, fullInMs: this.#fullInMs() }
    this.#warn(this.#volume)
  }

  #fullInMs(): number | undefined {
    const first = this.#measured[0]!
    const last = this.#measured.at(-1)!
    const lostBytes = first.freeBytes - last.freeBytes
    if (this.#measured.length < ENOUGH || lostBytes <= 0) return undefined
    return Math.round((last.freeBytes * (last.atMs - first.atMs)) / lostBytes)
  }

  #warn(volume: Volume): void {
    const used = usedFraction(volume)
    if (used < this.#warned - RELIEF) this.#warned = WARNINGS.findLast((share) => share <= used) ?? 0
    const reached = WARNINGS.findLast((share) => share <= used) ?? 0
    if (reached <= this.#warned) return
    this.#warned = reached
    this.#onWarning(volume)
  }
}

export function usedFraction({ bytes, freeBytes }: Volume): number {
  return 1 - freeBytes / bytes
}

const UNITS: readonly (readonly [ms: number, name: string])[] = [
  [86_400_000, 'days'],
  [3_600_000, 'hours'],
  [60_000, 'minutes'],
]

/** `the volume is 83 % full, and will be full in 5 days if it goes on like this` */
export function showVolume(volume: Volume): string {
  const used = `the volume is ${Math.floor(usedFraction(volume) * 100)} % full`
  const { fullInMs } = volume
  if (fullInMs === undefined) return used
  const [unitMs, name] = UNITS.find(([ms]) => fullInMs >= 2 * ms) ?? UNITS.at(-1)!
  return `${used}, and will be full in ${Math.ceil(fullInMs / unitMs)} ${name} if it goes on like this`
}
