/** Checks what a restored store has of the stream that `Acked.java` writes. */
import assert from 'node:assert/strict'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { connect, type Stream } from 'millrace'
import { eventually } from '../../scripts/harness/wait.ts'
import type { Load } from '../crash/load.ts'
import { startJava } from '../java.ts'
import { nameOf, type NumberedEvent, sizedStream } from '../numbered.ts'

export const WHERE = { scope: 'recovery', stream: 'events' } as const
export const STREAM: string = `${WHERE.scope}/${WHERE.stream}`
const CHECK_MS_MAX = 300_000
/** No load has this writer. */
const NEW_EVENT = { writer: 200, key: 0, sequence: 0, bytes: 100 }

/** How many lines of its lists a load had at some time. */
export interface Progress {
  readonly log: string
  readonly acked: number
  readonly transactions: number
}

export function progressOf({ log, acked }: Load): Progress {
  return { log, acked, transactions: linesOf(`${log}.transactions`).length }
}

export function hasCommitted({ log }: Load): boolean {
  return linesOf(`${log}.transactions`).some((line) => line.startsWith('committed'))
}

/** Splits the first segment. It tries again after an outage, or if a commit has replaced the segment. */
export async function split<T>(stream: Stream<T>): Promise<void> {
  const attempt = async (): Promise<unknown> => {
    const { id, range } = (await stream.info()).topology.segments[0]!
    const middle = (range.low + range.high) / 2
    return stream.scale({
      seal: [id],
      into: [
        { ...range, high: middle },
        { ...range, low: middle },
      ],
    })
  }
  await eventually(attempt, { timeoutMs: CHECK_MS_MAX })
}

/** The sequences of each writer and key, in the order of the stream. */
export type Sequences = ReadonlyMap<string, readonly number[]>

export async function readSequences(uri: string): Promise<Sequences> {
  await using store = await connect(uri)
  const events: NumberedEvent[] = await Array.fromAsync(
    sizedStream(store, STREAM).read({ until: 'tail' }),
    ({ value }) => value,
  )
  const byKey = Map.groupBy(events, ({ writer, key }) => `${writer} ${key}`)
  return new Map([...byKey].map(([key, own]) => [key, own.map(({ sequence }) => sequence)]))
}

/** `before` is from before the backup, and `original` is what the lost cluster had in the end. Resolves with a summary. */
export async function checkWriters(
  { uri, directory }: { readonly uri: string; readonly directory: string },
  before: Progress,
  original: Sequences,
): Promise<string> {
  await using store = await connect(uri)
  const stream = sizedStream(store, STREAM)
  // Commits complete in order, so this also waits for those that the backup has caught halfway.
  const transaction = await stream.transaction()
  await transaction.write(NEW_EVENT)
  await transaction.commit()
  const { epoch } = (await stream.info()).topology
  await split(stream)

  for (const [key, sequences] of await readSequences(uri))
    if (key !== `${NEW_EVENT.writer} ${NEW_EVENT.key}`)
      assert.deepEqual(sequences, original.get(key)?.slice(0, sequences.length))

  const { log, acked, transactions } = before
  const lists = {
    '': [nameOf(NEW_EVENT), ...linesOf(log).slice(0, acked)],
    '.sent': [nameOf(NEW_EVENT), ...linesOf(`${log}.sent`)],
    // A later commit may be in the backup or not, but only as a whole.
    '.transactions': linesOf(`${log}.transactions`).map((line, n) =>
      n < transactions ? line : line.replace('committed', 'unknown'),
    ),
  }
  const expected = join(directory, 'expected')
  for (const [suffix, lines] of Object.entries(lists))
    writeFileSync(expected + suffix, `${lines.join('\n')}\n`)
  const summary = [`${epoch + 1} epochs`]
  await startJava('Check', [uri, WHERE.scope, WHERE.stream, expected], {
    onLine: (line) => summary.push(line),
  }).finish(CHECK_MS_MAX)
  return summary.join('; ')
}

function linesOf(path: string): string[] {
  return existsSync(path) ? readFileSync(path, 'utf8').split('\n').slice(0, -1) : []
}
