/** What the part `breadth` times, and its data. */
import { createHash } from 'node:crypto'
import type { Store, Stream } from 'millrace'

export interface Film {
  readonly id: number
  readonly title: string
  readonly year: number
  readonly cast: readonly string[]
  readonly rating: number
  readonly poster: { readonly width: number; readonly height: number }
  readonly plot: string
}

export interface Setting {
  readonly store: Store
  /** No other row has used it. */
  readonly name: string
  /** One for each event of the row. */
  readonly films: readonly Film[]
  readonly directory: string
  /** The root of the server's HTTP API. */
  readonly api: string
  readonly uri: string
  /** The path of the built `millrace` command. */
  readonly command: string
  readonly gateway: { readonly nfsPort: number; readonly webhdfsPort: number }
  /** A fastify server that answers every POST, and does nothing else. */
  readonly emptyRoute: string
}

export interface Row {
  readonly name: string
  /** The name of the row that it is compared with: a floor, or an earlier row of its interface. */
  readonly against?: string
  /** The part of the events that it takes. Default: all. */
  readonly share?: number
  /** Returns the work that is timed. */
  prepare(setting: Setting): Promise<Work> | Work
}

/** It returns a number only if it measures its own CPU time, in seconds. */
export type Work = () => unknown

export const CALLERS = 100
export const HEADERS: Readonly<Record<string, string>> = { source: 'catalogue', region: 'eu-west' }
const KEYS = 50_000
const BYTES_WITHOUT_PLOT = 160
const WORDS =
  `a an and after before city crew daughter detective discovers escape family finds from her his in into island journey
  letter lost must night of old plan returns river road secret ship small soldier sailor the their to town train war who winter
  with young café Zoë "home"`.split(/\s+/)

/** Returns the same films for the same arguments. The JSON of each has about `bytes`. */
export function filmsOf(dataSet: string, count: number, bytes: number): Film[] {
  return Array.from({ length: count }, (_, id) => {
    const random = createHash('shake128', { outputLength: bytes }).update(`${dataSet} ${id}`).digest()
    let next = 0
    const textOf = (length: number): string => {
      let text = WORDS[random[next++]! % WORDS.length]!
      while (text.length < length) text += ` ${WORDS[random[next++]! % WORDS.length]}`
      return text
    }
    return {
      id,
      title: `${textOf(12)} ${id % KEYS}`,
      year: 1920 + (random[next++]! % 100),
      cast: [textOf(8), textOf(8), textOf(8)],
      rating: (random[next++]! % 100) / 10,
      poster: { width: 200 + random[next++]!, height: 300 + random[next++]! },
      plot: textOf(bytes - BYTES_WITHOUT_PLOT),
    }
  })
}

export function csvOf(films: readonly Film[]): string {
  const quoted = (text: string): string => `"${text.replaceAll('"', '""')}"`
  const rows = films.map(({ id, title, year, cast, rating, poster, plot }) =>
    [
      id,
      quoted(title),
      year,
      quoted(cast.join(', ')),
      rating,
      poster.width,
      poster.height,
      quoted(plot),
    ].join(),
  )
  return `id,title,year,cast,rating,width,height,plot\n${rows.join('\n')}\n`
}

export function keyOf({ id }: Film): string {
  return `film-${id % KEYS}`
}

export async function newStream({ store, name }: Setting): Promise<Stream<Film>> {
  const stream = store.stream<Film>(name, { key: keyOf })
  await stream.create({ metadata: true })
  return stream
}

export async function filledStream(setting: Setting): Promise<Stream<Film>> {
  const stream = await newStream(setting)
  await stream.writeAll(setting.films.values(), { headers: HEADERS })
  return stream
}

/** Each caller takes the next film when its last call has ended. */
export function inCallers(
  films: readonly Film[],
  callers: number,
  call: (film: Film) => Promise<unknown>,
): Work {
  const left = films.values()
  const caller = async (): Promise<void> => {
    for (const film of left) await call(film)
  }
  return () => Promise.all(Array.from({ length: callers }, caller))
}
