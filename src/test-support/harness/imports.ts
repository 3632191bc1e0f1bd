/** Test harness: reads input as `millrace write` does, without a server. */
import { Readable } from 'node:stream'
import { checkInput, type InputOptions } from '../../cli/commands/input/check.ts'
import { eachRecord } from '../../cli/commands/input/format.ts'
import { Source } from '../../cli/commands/input/source.ts'

export interface Imported {
  readonly values: string[]
  readonly keys: (string | undefined)[]
  /** In ISO 8601, for the events that have one. */
  readonly times: string[]
  readonly notes: string[]
}

/** Rejects if the input is refused before anything would be stored. It is CSV unless `csv` is false. */
export async function imported(
  input: string | Buffer | readonly Buffer[],
  options: Partial<InputOptions> = {},
): Promise<Imported> {
  const source = new Source(Readable.from(Array.isArray(input) ? input : [Buffer.from(input as Buffer)]))
  const all = { csv: true, check: true, stream: 'a/b', selector: undefined, ...options }
  const { format } = await checkInput(source, all, undefined)
  const found: Imported = { values: [], keys: [], times: [], notes: format.notes }
  await eachRecord(format.newPass(), source.head, ({ key, timestamp, value }) => {
    found.values.push(String(value))
    found.keys.push(key?.toString())
    if (timestamp !== -1) found.times.push(new Date(timestamp).toISOString())
  })
  return found
}
