import { deepStrictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Problem } from '../../api/types.ts'
import { healthOfCluster } from './health.ts'

const LAGGING: Problem = { code: 'group-lagging', severity: 'warning', summary: '', remedy: '' }
const FAILED: Problem = { ...LAGGING, code: 'node-failed', node: 'a' }

test('console cluster: it is not healthy while the overview reports a failed node', () => {
  const healthWith = (problems?: Problem[]) => healthOfCluster({ problems: [] }, problems && { problems })
  deepStrictEqual(healthWith([LAGGING, FAILED]), { ofNodes: [FAILED], isHealthy: false })
  deepStrictEqual(healthWith([LAGGING]), { ofNodes: [], isHealthy: true })
  deepStrictEqual(healthWith(undefined), { ofNodes: [], isHealthy: false })
})
