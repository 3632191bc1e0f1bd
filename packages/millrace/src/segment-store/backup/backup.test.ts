import { ok } from 'node:assert/strict'
import { test } from 'node:test'
import { backups } from '../../testing/failures/backups.ts'
import { simulate } from '../../testing/sim/simulate.ts'

const WORLDS = 7

// More than a hundred backups in all.
for (const part of [0, 1, 2])
  test(`backup: has everything acknowledged before it, under load, crashes and full disks, part ${part}`, async () => {
    let complete = 0
    for (let world = 0; world < WORLDS; world++)
      complete += (await simulate(`backups ${part * WORLDS + world}`, backups)).value
    ok(complete >= 34, `${complete} backups`)
  })
