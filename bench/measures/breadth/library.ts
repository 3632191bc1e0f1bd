/** The rows for `open()` and `connect()`. */
import { fail, strictEqual } from 'node:assert/strict'
import type { Store, Stream } from 'millrace'
import { PARSE, SQLITE_GET, SQLITE_PUT } from './floors.ts'
import { CALLERS, type Film, filledStream, HEADERS, inCallers, keyOf, newStream, type Row } from './row.ts'
import { SCHEMAS } from './schemas.ts'

const WRITE = 'write(), 100 at once'
const LONE_WRITE = 'write(), alone'
/** A lone call waits for its own fsync. */
const LONE_SHARE = 0.01
const HOUR_MS = 3_600_000
const UNTIL_TAIL = { until: 'tail' } as const

function writing(
  callers: number,
  write: (stream: Stream<Film>, film: Film) => Promise<void>,
): Row['prepare'] {
  return async (setting) => {
    const stream = await newStream(setting)
    return inCallers(setting.films, callers, (film) => write(stream, film))
  }
}

/** `read` must pass each film to `take`. It gets an unused name for a group or a queue. */
function reading(
  name: string,
  read: (stream: Stream<Film>, take: (film: Film) => void, name: string, store: Store) => Promise<void>,
): Row {
  const prepare: Row['prepare'] = async (setting) => {
    const stream = await filledStream(setting)
    return async () => {
      const taken = new Uint8Array(setting.films.length)
      const take = ({ id }: Film): void => {
        taken[id] = 1
      }
      await read(stream, take, setting.name.split('/')[1]!, setting.store)
      strictEqual(taken.indexOf(0), -1)
    }
  }
  return { name, against: PARSE, prepare }
}

const plainly = (stream: Stream<Film>, film: Film): Promise<void> => stream.write(film, { headers: HEADERS })
const once = (stream: Stream<Film>, film: Film): Promise<void> =>
  stream.write(film, { headers: HEADERS, idempotencyKey: `${film.id}` })
const atTail = async (stream: Stream<Film>, film: Film): Promise<void> =>
  stream.write(film, { headers: HEADERS, ifTail: await stream.cut('tail') })

export const LIBRARY_ROWS: readonly Row[] = [
  { name: WRITE, against: SQLITE_PUT, prepare: writing(CALLERS, plainly) },
  { name: LONE_WRITE, share: LONE_SHARE, prepare: writing(1, plainly) },
  { name: 'idempotencyKey, 100 at once', against: WRITE, share: 0.2, prepare: writing(CALLERS, once) },
  { name: 'idempotencyKey, alone', against: LONE_WRITE, share: LONE_SHARE, prepare: writing(1, once) },
  { name: 'cut() and ifTail, 100 at once', against: WRITE, share: 0.2, prepare: writing(CALLERS, atTail) },
  ...Object.entries(SCHEMAS).map(
    ([language, optionsOf]): Row => ({
      name: `write() with ${language}, 100 at once`,
      against: WRITE,
      async prepare({ store, name, films }) {
        const stream = store.stream<Film>(name, { ...optionsOf(), key: keyOf })
        await stream.create({ metadata: true })
        return inCallers(films, CALLERS, (film) => plainly(stream, film))
      },
    }),
  ),
  {
    name: 'transactions of 100',
    against: SQLITE_PUT,
    share: 0.5,
    async prepare(setting) {
      const stream = await newStream(setting)
      return async () => {
        for (let first = 0; first < setting.films.length; first += CALLERS) {
          await using transaction = await stream.transaction()
          await transaction.writeAll(setting.films.slice(first, first + CALLERS), { headers: HEADERS })
          await transaction.commit()
        }
      }
    },
  },
  reading('read()', async (stream, take) => {
    for await (const { value } of stream.read(UNTIL_TAIL)) take(value)
  }),
  reading("a group's consume()", (stream, take, name) =>
    stream.group(name).consume(({ value }) => take(value), UNTIL_TAIL),
  ),
  reading('process() with an output', (stream, take, name, store) => {
    const output = store.stream<Film>(`${stream.name}-output`, { key: keyOf })
    return stream.group(name).process(({ value }, step) => {
      take(value)
      step.write(output, value)
    }, UNTIL_TAIL)
  }),
  reading('windows()', async (stream, take, name) => {
    await stream.seal()
    await stream.group(name).windows({
      sizeMs: HOUR_MS,
      graceMs: HOUR_MS,
      key: ({ value }) => `${value.year}`,
      initial: 0,
      add(sum, { value }) {
        take(value)
        return sum + value.rating
      },
      onClose: () => undefined,
      onUncounted: (_event, _step, reason) => fail(`A film is ${reason}`),
    })
  }),
  reading("a queue's consume()", (stream, take, name) =>
    stream.queue(name).consume(({ value }) => take(value), { ...UNTIL_TAIL, concurrency: CALLERS }),
  ),
  {
    name: "a table's put(), 100 at once",
    against: SQLITE_PUT,
    share: 0.5,
    prepare({ store, name, films }) {
      const table = store.table<Film>(name)
      return inCallers(films, CALLERS, (film) => table.put(`${film.id}`, film))
    },
  },
  {
    name: "a table's get(), 100 at once",
    against: SQLITE_GET,
    share: 0.5,
    async prepare({ store, name, films }) {
      const table = store.table<Film>(name)
      await table.putAll(films.map((film) => [`${film.id}`, film]))
      return inCallers(films, CALLERS, async ({ id }) =>
        strictEqual((await table.get(`${id}`))?.value.id, id),
      )
    },
  },
]
