import { match, strictEqual } from 'node:assert/strict'
import { rm } from 'node:fs/promises'
import { test } from 'node:test'
import { open } from '../../../index.ts'
import { millrace } from '../../../testing/harness/command-line.ts'
import { inDirectory } from '../../../testing/harness/directories.ts'

test('repair: lists the cost of a lost object, and a next command that works', () =>
  inDirectory(async (root) => {
    await (await open(`${root}/data`)).close()
    const storage = ['--cluster', 'archive', '--archive', `${root}/archive`]
    await millrace(['cluster', 'convert', '--data', `${root}/data`, ...storage])
    await rm(`${root}/archive/cluster/identity`)
    const listed = await millrace(['repair', ...storage])
    match(listed.stdout, /^cluster\/identity is missing\n {2}Cost: no data/, listed.stderr)
    strictEqual(listed.status, 1)
    const repaired = await millrace(/: millrace (.*)/.exec(listed.stdout)![1]!.split(' '))
    strictEqual(repaired.stdout, 'Rebuilt cluster/identity\nNo damage is left\n', repaired.stderr)
    strictEqual(repaired.status, 0)
  }))
