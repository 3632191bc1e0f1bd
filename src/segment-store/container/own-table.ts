/** The table in which a container keeps what it knows of time, erasure and outages. See docs/formats/operations.md. */
import { LONG_MIN } from '../../protocol/wire/commands.ts'
import type { Request } from '../state/requests.ts'
import type { ContainerState } from '../state/state.ts'

/** Every container has its own table of this name, regardless of the name's hash. */
export const TIME_TABLE = '_system/_time'

export class OwnTable {
  readonly #state: ContainerState
  readonly #submit: (request: Request) => void

  constructor(state: ContainerState, submit: (request: Request) => void) {
    this.#state = state
    this.#submit = submit
  }

  get(key: Buffer): Buffer | undefined {
    return this.#state.find(TIME_TABLE)?.table?.get(key)?.value
  }

  put(key: Buffer, value: Buffer): void {
    const name = TIME_TABLE
    if (this.#state.find(name) === undefined)
      this.#submit({ kind: 'create', name, type: 'table', attributes: [] })
    this.#submit({ kind: 'table-put', name, entries: [{ key, value, version: LONG_MIN }], tableOffset: -1 })
  }

  /** Logs nothing if there is no such key. */
  remove(key: Buffer): void {
    if (this.get(key) === undefined) return
    this.#submit({
      kind: 'table-remove',
      name: TIME_TABLE,
      keys: [{ key, version: LONG_MIN }],
      tableOffset: -1,
    })
  }
}
