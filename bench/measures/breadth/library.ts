/** The rows for `open()` and `connect()`. */
import { strictEqual } from 'node:assert/strict'
import type { Stream } from 'millrace'
import { z } from 'zod'
import { PARSE, SQLITE_GET, SQLITE_PUT } from './floors.ts'
import { CALLERS, type Film, filledStream, HEADERS, inCallers, keyOf, newStream, type Row } from './row.ts'

const WRITE = 'write(), 100 at once'
const LONE_WRITE = 'write(), alone'
/** A lone call waits for its own fsync. */
const LONE_SHARE = 0.01
const FILM = z.object({
  id: z.number(),
  title: z.string(),
  year: z.number(),
  cast: z.array(z.string()).readonly(),
  rating: z.number(),
  poster: z.object({ width: z.number(), height: z.number() }),
  plot: z.string(),
})

function writing(
  callers: number,
  write: (stream: Stream<Film>, film: Film) => Promise<void>,
): Row['prepare'] {
  return async (setting) => {
    const stream = await newStream(setting)
    return inCallers(setting.films, callers, (film) => write(stream, film))
  }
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
  {
    name: 'write() with Zod, 100 at once',
    against: WRITE,
    async prepare({ store, name, films }) {
      const stream = store.stream<Film>(name, { key: keyOf, schema: FILM })
      await stream.create({ metadata: true })
      return inCallers(films, CALLERS, (film) => plainly(stream, film))
    },
  },
  {
    name: 'read()',
    against: PARSE,
    async prepare(setting) {
      const stream = await filledStream(setting)
      return async () => {
        let count = 0
        for await (const { value } of stream.read({ until: 'tail' })) count += Number(value.id >= 0)
        strictEqual(count, setting.films.length)
      }
    },
  },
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
