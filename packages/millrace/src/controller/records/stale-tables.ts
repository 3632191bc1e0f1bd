/**
 * Tables that have missed a change while their container was damaged. Once it is whole again they look sound, so their names are stored: whoever
 * needs one of them must not believe it.
 */
import type { Random } from '../../base/host.ts'
import type { SegmentCalls } from '../../client/wire/segment-calls.ts'
import { plainCodec, type RecordCodec } from './codec.ts'
import { Records } from './records.ts'
import { inTwoHealthyTables, unlessCorrupt, withFallbacks } from './fallback-tables.ts'

type Nothing = Record<string, never>

const CODEC: RecordCodec<Nothing> = plainCodec('doubtful table')

const STALE_TABLES: readonly string[] = withFallbacks('_system/_tables/doubtful-tables')

export class StaleTables {
  readonly #records: Records<Nothing>
  readonly #containers: number
  /** Read once: there are none in a store that was never damaged. */
  #names: Promise<Set<string>> | undefined

  constructor(stored: { segments: SegmentCalls; random: Random; containers: number }) {
    this.#containers = stored.containers
    this.#records = new Records(stored, { codec: CODEC, cacheBytesMax: 0 })
  }

  async has(name: string): Promise<boolean> {
    return (await this.#all()).has(name)
  }

  async add(name: string): Promise<void> {
    const names = await this.#all()
    await inTwoHealthyTables(STALE_TABLES, this.#containers, (table) =>
      this.#records.update({ table, key: name }, (known) => known ?? {}),
    )
    names.add(name)
  }

  /** A copy in a damaged container stays, and brings the doubt back until it is removed again. */
  async remove(name: string): Promise<void> {
    const names = await this.#all()
    if (!names.has(name)) return
    await Promise.all(STALE_TABLES.map((table) => unlessCorrupt(this.#records.drop({ table, key: name }))))
    names.delete(name)
  }

  #all(): Promise<Set<string>> {
    this.#names ??= this.#read().catch((error: unknown) => {
      this.#names = undefined
      throw error
    })
    return this.#names
  }

  async #read(): Promise<Set<string>> {
    const names = new Set<string>()
    const read = async (table: string): Promise<void> => {
      for await (const page of this.#records.list(table, '')) for (const { key } of page) names.add(key)
    }
    await Promise.all(STALE_TABLES.map((table) => unlessCorrupt(read(table))))
    return names
  }
}
