import { deepStrictEqual, match, strictEqual } from 'node:assert/strict'
import { createReadStream, openSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { millrace, withServer } from '../../../test-support/harness/command-line.ts'
import { inDirectory } from '../../../test-support/harness/directories.ts'

/** More than the start of a pipe that is checked. */
const MANY = `${'x'.repeat(1024 * 1024)},"1,5"\n`.repeat(18)

function fileOf(directory: string, content: string | Buffer): Readable {
  const path = join(directory, 'input')
  writeFileSync(path, content)
  // As Node opens standard input.
  return createReadStream('', { fd: openSync(path, 'r'), autoClose: false })
}

test(
  'write: a file is checked whole before anything is stored, and a pipe says how to continue',
  withServer((run) =>
    inDirectory(async (directory) => {
      const flags = ['--numbers', 'n']
      const bad = `text,n\n${MANY}y,none\n`
      const ofFile = await run(['write', 'file', ...flags], { input: fileOf(directory, bad) })
      match(ofFile.stderr, /Line 20 has "none".*\nDurable: 0 events\n$/)
      deepStrictEqual([ofFile.status, (await run(['read', 'file'])).status], [1, 4])
      const good = await run(['write', 'file', ...flags], { input: fileOf(directory, `text,n\n${MANY}y,2`) })
      match(good.stderr, /^19 events written/)
      strictEqual((await run(['read', 'file', '--last', '1'])).stdout, '{"text":"y","n":2}\n')
      const pipe = Readable.from(bad.split(/(?<=\n)/).map((line) => Buffer.from(line)))
      const ofPipe = await run(['write', 'pipe', ...flags], { input: pipe })
      match(
        ofPipe.stderr,
        /Durable: 18 events.*keep the header, and remove the rows up to and including line 19. Also pass --decimal ,$/m,
      )
    }),
  ),
)

test('write --check: shows the first events, and needs no server', async () => {
  const input = `Orders\nwho;day\n${'ada;25.03.2026\n'.repeat(7)}`
  const flags = '--check --key-column who --time-column day --server tcp://127.0.0.1:1'
  const { status, stdout, stderr } = await millrace(['write', 'orders', ...flags.split(' ')], { input })
  const event = '{"key":"ada","time":"2026-03-25T00:00:00.000Z","value":{"who":"ada","day":"25.03.2026"}}\n'
  deepStrictEqual([status, stdout], [0, event.repeat(5)])
  match(stderr, /"Orders"\n.* read in UTC.*\nThe input has 7 events for default\/orders. Nothing was written/)
})

test(
  'write: lines of JSON are text, as over HTTP, and other lines are any bytes',
  withServer(async (run) => {
    const write = async (flags: string, input: string | Buffer): Promise<string> =>
      (await run(['write', ...flags.split(' ')], { input })).stderr
    await write('a --key /c', '\uFEFF{"c":"x"}\r\n\r\n{"c":"x"}\r\n')
    strictEqual((await run(['read', 'a'])).stdout, '{"c":"x"}\n{"c":"x"}\n')
    const latin = Buffer.from('{"c":"Müller"}\r\n\n', 'latin1')
    match(await write('b --key /c', latin), /Line 1 is not valid UTF-8.*--encoding/)
    match(await write('b --key-field 1', latin), /Line 1 has a key that is not valid UTF-8/)
    await write('b --key /c --encoding windows-1252', latin)
    match((await run(['read', 'b', '--json'])).stdout, /^\{"key":"Müller"/)
    await write('c', latin)
    deepStrictEqual((await run(['read', 'c'])).bytes, latin)
    match(await write('d --key /c', '[\n{"c":1}\n]'), /jq -c '\.\[\]'/)
    match(await write('d --key /c', '{\n"c":1\n}'), /jq -c \./)
    match(
      await write('d --records', '{"value":1,"time":"2026-02-30T12:00:00Z"}'),
      /Line 1 .*a day that exists/,
    )
    await write('d --records', '{"value":1,"time":"2026-03-01 13:00+0100"}')
    match((await run(['read', 'd', '--json'])).stdout, /^\{"time":"2026-03-01T12:00:00.000Z"/)
  }),
)
