import { deepStrictEqual, match, strictEqual } from 'node:assert/strict'
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { millrace, serveProcess } from '../../testing/harness/command-line.ts'
import { inDirectory } from '../../testing/harness/directories.ts'

const FIXTURE = join(import.meta.dirname, '../../testing/fixtures/v1/store')

test('upgrade: a store keeps its format until --finish', () =>
  inDirectory(async (data) => {
    cpSync(FIXTURE, data, { recursive: true })
    for (const [options, format] of [
      [[], 1],
      [['--finish'], 4],
      [['--finish'], 4],
      [[], 4],
    ] as const) {
      const { stdout } = await millrace(['upgrade', ...options, '--data', data, '--json'])
      deepStrictEqual(JSON.parse(stdout), { data, format, newest: 4 })
    }
  }))

test('upgrade: needs exclusive access only to change the format', () =>
  inDirectory(async (data) => {
    const { server } = await serveProcess(data)
    await using _ = server
    const { status, stdout } = await millrace(['upgrade', '--finish', '--data', data])
    match(stdout, /has format 4, the newest/)
    strictEqual(status, 0)
  }))

test('upgrade: fails for a directory without a store', () =>
  inDirectory(async (data) => {
    const { status, stderr } = await millrace(['upgrade', '--data', data])
    match(stderr, /^There is no store in /)
    strictEqual(status, 4)
  }))
