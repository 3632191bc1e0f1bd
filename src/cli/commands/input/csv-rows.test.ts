import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { type Millrace, millrace, withServer } from '../../../test-support/harness/command-line.ts'
import { imported } from '../../../test-support/harness/imports.ts'

async function linesOf(run: Millrace, ...args: string[]): Promise<string[]> {
  return (await run(['read', ...args])).stdout.split('\n').slice(0, -1)
}

test('write --csv: rows are the same wherever their chunks end', async () => {
  const input = Buffer.from('\uFEFFa,b\r\n"x, ""y""","two\nlines"\n\né,\n3,4')
  for (let at = 0; at < input.length; at++) {
    const { values: found } = await imported([input.subarray(0, at), input.subarray(at)])
    deepStrictEqual(found, [
      String.raw`{"a":"x, \"y\"","b":"two\nlines"}`,
      '{"a":"é","b":""}',
      '{"a":"3","b":"4"}',
    ])
  }
})

test(
  'write --csv: takes the key and the time from columns, and makes numbers only of those that are named',
  withServer(async (run) => {
    const input = 'zip;at;total\n01067;2026-12-17T12:00:00+01:00;12345678901234567891\n10115;1797505200001;\n'
    const flags = '--csv --delimiter ; --key-column zip --time-column at --numbers total'
    const { status, stderr } = await run(['write', 'orders', ...flags.split(' ')], { input })
    strictEqual(status, 0, stderr)
    deepStrictEqual(await linesOf(run, 'orders'), [
      '{"zip":"01067","at":"2026-12-17T12:00:00+01:00","total":12345678901234567891}',
      '{"zip":"10115","at":"1797505200001","total":null}',
    ])
    const records = (await linesOf(run, 'orders', '--json')).map(
      (line) => JSON.parse(line) as { key: string; time: string },
    )
    deepStrictEqual(
      records.map(({ key, time }) => [key, time]),
      [
        ['01067', '2026-12-17T11:00:00.000Z'],
        ['10115', '2026-12-17T11:00:00.001Z'],
      ],
    )
  }),
)

test(
  'write --csv: takes the times, empty rows and empty columns of spreadsheets and databases',
  withServer(async (run) => {
    const times = ['9:00:00Z', '09:00:00.000775+00', '10:00:00+0100', '04:00:00 -0500', '09:00:00 UTC']
    const input = `at,,\n${times.map((time) => `2026-12-17 ${time},,\n`).join('')},,\n`
    const { status, stderr } = await run(['write', 'orders', '--csv', '--time-column', 'at'], { input })
    strictEqual(status, 0, stderr)
    const records = (await linesOf(run, 'orders', '--json')).map(
      (line) => JSON.parse(line) as { time: string; value: unknown },
    )
    deepStrictEqual(
      records.map(({ time, value }) => [time, value]),
      times.map((time) => ['2026-12-17T09:00:00.000Z', { at: `2026-12-17 ${time}` }]),
    )
  }),
)

test('write --csv: a bad row is named by its line', async () => {
  const good = '1,2026-12-17 12:00,5.5\n'
  const options = { keyColumn: 'id', timeColumn: 'at', numbers: ['total'] }
  for (const [bad, message] of [
    ['2,2026-12-17', /Line 4 has 2 columns, but the header has 3/],
    ['2,2026-02-31,5', /Line 4 has "2026-02-31" in the column "at". Write a day that exists/],
    [',2026-12-17,5', /Line 4 has no key in the column "id"/],
    ['2,2026-12-17,"1,5"', /Line 4 has "1,5" in the column "total". Its numbers must all be written like/],
    ['\xfc,2026-12-17,5', /Line 4 is not valid UTF-8. Name its encoding, such as --encoding/],
    ['"2,2026-12-17,5', /Line 4 has a field that begins with a quote/],
    ['id,at,total', /Line 4 repeats the header/],
    [`${'k'.repeat(70_000)},2026-12-17,5`, /Line 4 has a key and headers of 70000 bytes/],
    [`2,${'x'.repeat(70_000)},5`, /Line 4 has "x{60}…" in the column "at"/],
    [','.repeat(200_000), /Line 4 has more than 100,000 columns/],
  ] as const)
    await rejects(
      imported(Buffer.from(`id,at,total\n${good}${good}${bad}\n${good}`, 'latin1'), options),
      message,
    )
  await rejects(imported('id:at:total\n', options), /no column "id".*--delimiter/)
  await rejects(imported('a,,\n1,,2\n'), /Line 2 .* column 3, which has no name/)
  await rejects(imported('a,b\r\n"x\r\ny",1\r\n2\r\n'), /Line 4 has 1 column/)
  await rejects(imported('a,a\n'), /names the column "a" twice/)
  await rejects(imported(Buffer.from('504b03041400', 'hex')), /workbook/)
})

test('write --csv: an ordinary export needs no flag', async () => {
  for (const input of [
    'customer;total\nada;5\n',
    '"customer";"total"\r\n"ada";"5"\r\n',
    'customer|total\nada|5',
    'customer\ttotal\rada\t5\r',
    'customer, total\nada, 5\n',
    'sep=;\ncustomer;total\nada;5\n',
    '\n,\ncustomer,total\n   \nada,5\n,\n',
    'customer;total\nada;5;\n',
    Buffer.from('\uFEFFcustomer\ttotal\r\nada\t5\r\n', 'utf16le'),
    Buffer.from('\uFEFFcustomer,total\nada,5\n', 'utf16le').swap16(),
  ])
    deepStrictEqual((await imported(input)).values, ['{"customer":"ada","total":"5"}'], String(input))
  deepStrictEqual((await imported('Kunde;Betrag, EUR;Ort\nada;5,50;K\uFFFDln\n')).values, [
    '{"Kunde":"ada","Betrag, EUR":"5,50","Ort":"K\uFFFDln"}',
  ])
  deepStrictEqual((await imported('item,n\n5" nails,1\n')).values, [String.raw`{"item":"5\" nails","n":"1"}`])
  const named = await imported('Customer ID ,Total\nada,5\n', { keyColumn: 'customerid', numbers: ['total'] })
  deepStrictEqual([named.keys, named.values], [['ada'], ['{"customerid":"ada","total":5}']])
})

test('write --csv: a skipped title is printed, and a doubtful layout names the flag that settles it', async () => {
  const { values, notes } = await imported('Orders of March,\ncustomer,total\nada,5\n')
  deepStrictEqual(values, ['{"customer":"ada","total":"5"}'])
  deepStrictEqual(notes, ['Line 1 is skipped as a title: "Orders of March"'])
  deepStrictEqual((await imported('Report\nname;city\nAda;Rom\n')).values, ['{"name":"Ada","city":"Rom"}'])
  deepStrictEqual((await imported('Sales\nregion;2026\nNorth;1\n')).values, ['{"region":"North","2026":"1"}'])
  deepStrictEqual((await imported('a;b\n1;2\n', { delimiter: ',' })).notes, [
    'The header has no ",", so it names one column',
  ])
  for (const [input, message, options, value] of [
    [
      'Sales, March\nday,sum\n1,5\n',
      /Line 2 seems.*--skip-lines 1/,
      { skipLines: 1 },
      '{"day":"1","sum":"5"}',
    ],
    ['Sales\nada;5\nbob;7\n', /names one column.*--delimiter ','/, { delimiter: ',' }, '{"Sales":"ada;5"}'],
    [
      'Bank\nAccount,12\n\nday,who,sum\n1,ada,5\n',
      /--skip-lines 3\./,
      { skipLines: 3 },
      '{"day":"1","who":"ada","sum":"5"}',
    ],
    ['ada,5\nbob,7\n', /looks like data.*--skip-lines 0/, { skipLines: 0 }, '{"ada":"bob","5":"7"}'],
    ['a;b,c\nx;5,5\n', /--delimiter ',' or --delimiter ';'/, { delimiter: ';' }, '{"a":"x","b,c":"5,5"}'],
    ['name\nDoe, Jo\nRoe, Al\n', /--skip-lines/, { delimiter: '|' }, '{"name":"Doe, Jo"}'],
    ['a,b\nK\xf6ln,1\n', /--encoding/, { encoding: 'windows-1252' }, '{"a":"Köln","b":"1"}'],
  ] as const) {
    const bytes = Buffer.from(input, 'latin1')
    await rejects(imported(bytes), message)
    strictEqual((await imported(bytes, options)).values[0], value)
  }
})

test('write --csv: a number has one reading, or is refused', async () => {
  const numbersOf = async (cells: string, decimal?: ','): Promise<unknown[]> => {
    const input = `who;n\n${cells
      .split('|')
      .map((cell) => `ada;${cell}\n`)
      .join('')}`
    const { values } = await imported(input, { numbers: ['n'], decimal })
    return values.map((value) => (JSON.parse(value) as { n: unknown }).n)
  }
  deepStrictEqual(await numbersOf('1.250|-17,22|50'), [1250, -17.22, 50])
  deepStrictEqual(await numbersOf('1.250|+5|.5|1e3'), [1.25, 5, 0.5, 1000])
  deepStrictEqual(await numbersOf("$1,250.00|-$3|1'000"), [1250, -3, 1000])
  await rejects(numbersOf('950|1.250'), /Line 3 .*--decimal \. for 1\.250, or --decimal , for 1250/)
  deepStrictEqual(await numbersOf('950|1.250', ','), [950, 1250])
  deepStrictEqual(await numbersOf('(12,50)|3,50-|NA|4 EUR|EUR -5'), [-12.5, -3.5, null, 4, -5])
  await rejects(numbersOf('5 CR'), /Line 2/)
  deepStrictEqual((await imported('a,n\nx,1.250\n', { numbers: ['n'] })).values, ['{"a":"x","n":1.250}'])
  for (const cell of ['"3,50"', '01.02.2024'])
    await rejects(imported(`a,n\n${cell},1.250\n`, { numbers: ['n'] }), /--decimal/)
  await rejects(numbersOf('5 €|5 $'), /Earlier rows have amounts in €/)
  await rejects(numbersOf('1,5|1.5'), /Line 3/)
})

test('write --check: finds a row that only JSON makes too large', async () => {
  const input = `a,b\n${'x,y\n'.repeat(9)}x,${'\u0001'.repeat(1_500_000)}\n`
  const { stdout, stderr } = await millrace(['write', 's', '--csv', '--check'], { input })
  ok(stdout === '' && stderr.startsWith('Line 11 gives an event of 9000016 bytes'), stderr)
})

test('write --csv: 20,000 columns are read like few', async () => {
  const names = Array.from({ length: 20_000 }, (_, nth) => `c${nth}`)
  const { values } = await imported(`${names}\n${names.map((_, nth) => nth)}\n`, { numbers: names })
  ok(values[0]!.endsWith('"c19999":19999}'))
})
