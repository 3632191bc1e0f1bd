import { match, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { withServer } from '../../test-support/harness/command-line.ts'

test(
  "commands: they accept and list only the creator's spelling",
  withServer(async (run) => {
    const output = async (line: string, expected = 0): Promise<string> => {
      const { status, stdout, stderr } = await run(line.split(' '))
      strictEqual(status, expected, `${line}: ${stderr}`)
      return stdout
    }
    for (const line of [
      'stream create a_b',
      'group create my_group a_b',
      'set create my_set --prefix a_',
      'table put my_table key 1',
      'queue create jobs a_b',
    ])
      await output(line)
    for (const kind of ['group', 'set', 'table'])
      strictEqual(await output(`${kind} list default`), `default/my_${kind}\n`)
    for (const line of ['group describe my_group', 'queue describe jobs'])
      match(await output(line), /default\/a_b/)
    for (const line of [
      'read a_b --until tail',
      'stream describe a_b',
      'set describe my_set',
      'group reset my_group --to head --yes',
      'group delete my_group --yes',
    ]) {
      await output(line.replace('_', '.'), 4)
      await output(line)
    }
  }),
)
