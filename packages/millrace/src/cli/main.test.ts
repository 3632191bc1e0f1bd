import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { open, readdir } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { COMMAND, CommandProcess, inDirectory, serveProcess } from '../testing/harness/command-line.ts'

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

test('a file that takes only a part of the output fails the command, and a group gets those events again', () =>
  inDirectory(async (folder) => {
    const { server, ready } = await serveProcess(join(folder, 'data'))
    await using _ = server
    const millrace = `"${process.execPath}" "${COMMAND}"`
    const run = (script: string): { status: number | null; stdout: string } =>
      spawnSync('sh', ['-c', script], {
        cwd: folder,
        env: { ...process.env, MILLRACE_SERVER: ready.controller },
        encoding: 'utf8',
      })
    strictEqual(run(`seq 1000 | ${millrace} write shop/orders`).status, 0)
    strictEqual(run(`ulimit -f 1; ${millrace} read shop/orders --group export > part`).status, 1)
    strictEqual(run(`${millrace} read shop/orders --group export | tail -n 1`).stdout, '1000\n')
  }))

test('an empty path is refused, since it most likely comes from a variable that is not set', () =>
  inDirectory(async (folder) => {
    for (const args of [
      'serve --data',
      'serve --users',
      'user add al --generate --data',
      'stream list shop --data',
    ]) {
      const { status, stderr } = spawnSync(process.execPath, [COMMAND, ...args.split(' '), ''], {
        cwd: folder,
        timeout: 20_000,
      })
      deepStrictEqual([status, /^--\w+ is empty/.test(String(stderr))], [2, true])
    }
    deepStrictEqual(await readdir(folder), [])
  }))
