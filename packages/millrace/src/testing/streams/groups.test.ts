import { ok } from 'node:assert/strict'
import { test } from 'node:test'
import { simulate } from '../sim/simulate.ts'
import { groups } from './groups.ts'

test('a group gets every event in order while readers join, leave and are killed, and repeats only what killed readers had', async () => {
  let read = 0
  for (let seed = 0; seed < 14; seed++)
    read += (await simulate(seed, groups, { command: 'npm run sim -- groups' })).value
  ok(read > 2000, `${read} events in all`)
})

test('a reader that computes while the server loses its power keeps its place', async () => {
  await simulate(68, groups, { command: 'npm run sim -- groups' })
})
