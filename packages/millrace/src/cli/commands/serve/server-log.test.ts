import { match, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { ServerLog } from './server-log.ts'

test('a person at a terminal gets sentences', () => {
  const lines: string[] = []
  const log = new ServerLog('info', { note: (text) => lines.push(text) })
  log.write('info', { stream: 'shop/orders', epoch: 3 }, 'split into 2 segments')
  log.write('error', { container: 3, err: new Error('a sector cannot be read') }, 'a container stays shut')
  match(lines[0] ?? '', /^\d\d:\d\d:\d\d shop\/orders: split into 2 segments$/)
  match(lines[1] ?? '', / a container stays shut \(container 3, a sector cannot be read\)$/)
  const quiet = new ServerLog('warn', { note: (text) => lines.push(text) })
  quiet.write('info', {}, 'not wanted')
  strictEqual(lines.length, 2)
})

test('a sentence about a refusal says who wanted what', () => {
  const lines: string[] = []
  const log = new ServerLog('info', { note: (text) => lines.push(text) })
  const refused = { who: undefined, from: '10.0.0.7:4711', call: 'createScope', resource: '', times: 3 }
  log.write('warn', refused, 'refused')
  match(lines[0] ?? '', / refused \(from 10.0.0.7:4711, call createScope, times 3\)$/)
  log.write('warn', { who: 'x\n12:00:00 stopping' }, 'refused')
  match(lines[1] ?? '', /^[^\n]+$/)
})
