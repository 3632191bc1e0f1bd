import { deepStrictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { simulate } from '../testing/sim/simulate.ts'
import { LimitedLines } from './log-limiter.ts'

test('what happens thousands of times, such as connections that are cut, takes a few lines of the log', async () => {
  await simulate('cuts', async (world) => {
    const lines: string[] = []
    const write = (_level: string, fields: object, message: string): void =>
      void lines.push(`${message}: ${Object.values(fields).join(' ')}`)
    const { clock } = world.node('server').host
    const what = { one: 'a connection was cut', many: 'connections were cut' }
    const cuts = new LimitedLines({ clock, log: { write }, level: 'warn', ...what })
    const cut = (n: number): void => cuts.add({ remote: `stranger:${n}`, reason: 'No hello' })
    for (let n = 1; n <= 5000; n++) cut(n)
    const first = Array.from({ length: 10 }, (_, i) => `a connection was cut: stranger:${i + 1} No hello`)
    deepStrictEqual(lines.splice(0), first)
    await world.sleep(60_000)
    const rest = '4990 more connections were cut, the last one: stranger:5000 No hello 4990'
    deepStrictEqual(lines.splice(0), [rest])
    cut(1)
    cuts.end()
    deepStrictEqual(lines, first.slice(0, 1))
  })
})
