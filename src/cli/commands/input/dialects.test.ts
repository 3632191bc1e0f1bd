import { deepStrictEqual, match, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { imported } from '../../../test-support/harness/imports.ts'
import { range } from '../../../test-support/harness/values.ts'
import { sized } from '../../../test-support/size.ts'
import { SimRandom } from '../../../testing/sim/sim-random.ts'

const TEXTS = [
  'ada',
  'Müller',
  'Möller',
  'Doe, Jo',
  'a;b',
  'x|y',
  '5" nails',
  '"so"',
  'two\nlines',
  'tab\there',
  '01067',
]
const DAY_MS = 86_400_000

interface Row {
  readonly who: string
  readonly day: Temporal.PlainDate
  readonly total: number
  readonly note: string
}

const DATES: readonly (readonly [string, Intl.DateTimeFormatOptions, ('dmy' | 'mdy')?])[] = [
  ['sv-SE', {}],
  ['de-DE', {}],
  ['ja-JP', {}],
  ['en-US', { dateStyle: 'medium' }],
  ['en-US', {}, 'mdy'],
  ['en-US', { dateStyle: 'short' }, 'mdy'],
  ['en-GB', {}, 'dmy'],
  ['nl-NL', {}, 'dmy'],
]
const NUMBERS = [
  ['en-US', '.'],
  ['de-CH', '.'],
  ['en-IN', '.'],
  ['de-DE', ','],
  ['fr-FR', ','],
] as const
const ENCODINGS: readonly ((text: string) => Buffer)[] = [
  (text) => Buffer.from(text),
  (text) => Buffer.from(`\uFEFF${text}`),
  (text) => Buffer.from(`\uFEFF${text}`, 'utf16le'),
  (text) => Buffer.from(`\uFEFF${text}`, 'utf16le').swap16(),
]

function tableOf(random: SimRandom): Row[] {
  return range(0, 1 + random.integer(6)).map(() => ({
    who: random.pick(TEXTS),
    day: Temporal.PlainDate.from('2026-01-01').add({ days: random.integer(365) }),
    total: (random.integer(random.pick([100, 10_000, 10_000_000])) - 50) / random.pick([1, 100]),
    note: random.pick(['', ...TEXTS]),
  }))
}

/** Also returns the flags that settle each doubt about the file. */
function saved(rows: readonly Row[], random: SimRandom): { chunks: Buffer[]; flags: object } {
  const delimiter = random.pick([',', ';', '\t', '|'])
  const [dateLocale, style, timeFormat] = random.pick(DATES)
  const [numberLocale, decimal] = random.pick(NUMBERS)
  const quotesAll = random.chance(0.3)
  // With commas and no sign of the locale, a column of numbers like 1.250 has decimal points, as the manual says.
  const hidesLocale = delimiter === ',' && numberLocale === 'de-DE' && dateLocale !== 'de-DE'
  const useGrouping = random.chance(0.5) && !hidesLocale
  const lineOf = (cells: readonly string[]): string =>
    cells
      .map((cell) =>
        quotesAll || cell.includes(delimiter) || /^"|\n/.test(cell)
          ? `"${cell.replaceAll('"', '""')}"`
          : cell,
      )
      .join(delimiter)
  const lines = rows.flatMap(({ who, day, total, note }) => [
    lineOf([
      who,
      day.toLocaleString(dateLocale, style),
      total.toLocaleString(numberLocale, { useGrouping }),
      note,
    ]),
    ...(random.chance(0.1) ? [random.pick(['', '  ', lineOf(['', '', '', ''])])] : []),
  ])
  const before = random.pick([
    [],
    [],
    [`sep=${delimiter}`],
    ['Orders'],
    [lineOf(['Orders, 2026', '', '', ''])],
  ])
  const header = lineOf([random.pick(['who', 'Who', 'WHO ']), 'day', random.pick(['total', 'Total']), 'note'])
  const ending = random.pick(['\n', '\r\n', '\r'])
  const bytes = random.pick(ENCODINGS)([...before, header, ...lines].join(ending) + random.pick(['', ending]))
  const at = random.integer(bytes.length)
  return { chunks: [bytes.subarray(0, at), bytes.subarray(at)], flags: { decimal, timeFormat } }
}

test('write --csv: a table gives the same events in every dialect, at most after the flag that a refusal names', async () => {
  const seeds = sized(400, 20_000)
  let refused = 0
  for (let seed = 1; seed <= seeds; seed++) {
    const random = new SimRandom(String(seed))
    const rows = tableOf(random)
    const { chunks, flags } = saved(rows, random)
    const columns = { keyColumn: 'who', timeColumn: 'day', numbers: ['total'] }
    const { values, keys, times } = await imported(chunks, columns).catch((error: Error) => {
      match(error.message, /Pass --(decimal|time-format)/, `Seed ${seed}: ${error.message}`)
      refused++
      return imported(chunks, { ...columns, ...flags })
    })
    const found = values.map((value, nth) => {
      const { who, total, note } = JSON.parse(value) as Row
      return { who, key: keys[nth], total, note, ms: Date.parse(times[nth]!) }
    })
    const expected = rows.map(({ who, day, total, note }) => {
      return { who, key: who, total, note, ms: day.since('1970-01-01').days * DAY_MS }
    })
    deepStrictEqual(found, expected, `Seed ${seed}: ${JSON.stringify({ found, expected })}`)
  }
  ok(refused < seeds / 4, `${refused} were refused`)
})
