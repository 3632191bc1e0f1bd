import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { open, readdir } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { COMMAND, CommandProcess, inDirectory } from '../testing/scenes/command-line.ts'

test('compiled code is not kept among the temporary files, where other users could have put theirs', () =>
  inDirectory(async (temporary) => {
    await using command = new CommandProcess(['--version'], { TMPDIR: temporary })
    strictEqual(await command.end(), 0)
    deepStrictEqual(await readdir(temporary), [])
  }))

test('a directory is not taken for an empty input', () =>
  inDirectory(async (folder) => {
    await using input = await open(folder)
    const args = [COMMAND, 'write', 'shop/orders', '--data', join(folder, 'data')]
    const { status, stderr } = spawnSync(process.execPath, args, { stdio: [input.fd, 'pipe', 'pipe'] })
    deepStrictEqual([status, String(stderr).includes('it is a directory')], [1, true])
  }))
