import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { ConnectionMemory } from './connection-memory.ts'

function closedBy(taken: readonly (readonly [connection: string, bytes: number])[]): string[] {
  const closed: string[] = []
  const memory = new ConnectionMemory<string>({
    bytesMax: 100,
    disconnect: (connection) => closed.push(connection),
    userOf: (connection) => /^(\w+)@/.exec(connection)?.[1],
  })
  for (const [connection, bytes] of taken) memory.add(connection, bytes)
  return closed
}

test('beyond the limit the connection that takes the most is closed, or the oldest of those that take about as much', () => {
  const others = ['a', 'b', 'c', 'd', 'e'].map((name) => [name, 12] as const)
  deepStrictEqual(closedBy([...others, ['greedy', 41]]), ['greedy'])
  deepStrictEqual(closedBy([...others, ['f', 20], ['g', 21]]), ['a'])
})

test('a user with many connections loses one before others lose theirs', () => {
  const many = Array.from({ length: 9 }, (_, index) => [`greedy@${index}`, 10] as const)
  deepStrictEqual(closedBy([['modest@1', 10], ...many, ['other', 1]]), ['greedy@0'])
})

test('a connection that is about to close is not chosen again, so the limit holds however much comes before it has', () => {
  const closed = new Set<number>()
  let looks = 0
  const memory = new ConnectionMemory<number>({
    bytesMax: 100_000,
    disconnect: (connection) => closed.add(connection),
    userOf: () => {
      looks++
      return 'eve'
    },
  })
  for (let connection = 0; connection < 3000; connection++) memory.add(connection, 100)
  ok(closed.size >= 2000 && closed.size < 2100, `${closed.size} connections are closed`)
  ok(looks < 100_000, `It has looked at ${looks} connections`)
  strictEqual(memory.bytes, 300_000)
  for (const connection of closed) memory.add(connection, -100)
  strictEqual(memory.bytes, 100 * (3000 - closed.size))
})
