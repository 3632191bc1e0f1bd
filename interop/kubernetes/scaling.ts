/** The autoscaler, an upgrade and a rollback replace pods while Pravega's Java client writes and reads. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from 'millrace'
import { until } from '../../scripts/harness/wait.ts'
import { checkReader } from '../crash/load.ts'
import { startJava } from '../java.ts'
import { sizedStream } from '../numbered.ts'
import { TAGS } from './image.ts'
import { kubectl } from './kubernetes.ts'
import { showUsage } from './metrics.ts'
import { adminToken, fieldOfPods, HOST, install, isServedBy, NAME, rollBack, upgrade } from './release.ts'

const URI = `tcp://${HOST}:9090`
const [SCOPE, STREAM] = ['shop', 'orders']
/** Enough for every pod to have some. */
const SEGMENTS = 16
/** After each eight events of each of the four writers. */
const PAUSE_MS = { light: 1000, heavy: 1 }
/** With this target, the light load needs less than one pod, and the heavy load more than two. */
const CPU_TARGET = '125m'
const WAIT_MS_TARGET = 5000
const STEP = { everyMs: 2000, timeoutMs: 360_000 }
const PROGRESS_MS = 15_000
/** Java's reader cannot follow a second move of its group's state any sooner (pravega.md 92). */
const ADDRESS_CACHE_MS = 25_000

/** `storage` has the chart's values for a bucket. */
export async function scaleAndUpgrade(directory: string, storage: object): Promise<void> {
  const scaleDown = {
    stabilizationWindowSeconds: 15,
    policies: [{ type: 'Pods', value: 1, periodSeconds: 15 }],
  }
  await install({
    ...storage,
    replicas: 1,
    resources: { requests: { cpu: CPU_TARGET } },
    autoscaling: { max: 3, cpu: 100, behavior: { scaleUp: { stabilizationWindowSeconds: 10 }, scaleDown } },
  })
  const token = await adminToken()
  {
    await using store = await connect(URI, { credentials: { token } })
    await sizedStream(store, `${SCOPE}/${STREAM}`).create({
      metadata: false,
      scaling: { segments: SEGMENTS },
    })
  }

  const log = join(directory, 'java')
  const env = {
    JAVA_TOOL_OPTIONS: `-Dpravega.client.auth.method=Bearer -Dpravega.client.auth.token=${token} -DcheckpointMs=5000`,
  }
  const seen = { acked: 0, waitedMs: 0, complaints: [] as string[] }
  await using load = startJava('Acked', [URI, SCOPE, STREAM, log, '1', 'plain', 'steered'], {
    env,
    onLine(line) {
      const [word, number] = line.split(' ')
      if (word === 'acked') seen.acked = Number(number)
      else if (word === 'waited') seen.waitedMs = Math.max(seen.waitedMs, Number(number))
      else console.log(`     Java: ${line}`)
      if (/^writer |^the reader restarts|, [1-9]\d* failed/.test(line)) seen.complaints.push(line)
    },
  })
  const showProgress = async (): Promise<void> =>
    console.log(
      `     ${seen.acked} events, longest wait ${seen.waitedMs} ms; CPU: ${await showUsage().catch(String)}`,
    )
  using _progress = setInterval(() => void showProgress(), PROGRESS_MS)

  let longestMs = 0
  const step = async (what: string, pods: number, begin: () => unknown): Promise<void> => {
    console.log(`...  ${what}`)
    await begin()
    await until(`${pods} pods serve`, () => isServedBy(pods, token), STEP)
    const before = seen.acked
    await until('events are acknowledged', () => seen.acked > before, STEP)
    console.log(`     done; the longest wait for an acknowledgement was ${seen.waitedMs} ms`)
    longestMs = Math.max(longestMs, seen.waitedMs)
    seen.waitedMs = 0
  }
  const assertTag = async (tag: string): Promise<void> => {
    const images = await fieldOfPods('.spec.containers[0].image')
    assert.deepEqual(
      images.map((image) => image.split(':')[1]),
      [tag, tag, tag],
    )
    assert.deepEqual(await fieldOfPods('.status.containerStatuses[0].restartCount'), ['0', '0', '0'])
    assert.equal(await adminToken(), token, 'the chart keeps the users')
  }

  await step('a light load runs on one pod', 1, async () => {
    load.tell(`${PAUSE_MS.light}`)
    await sleep(PROGRESS_MS)
  })
  await step('the autoscaler adds two pods for a heavy load', 3, () => load.tell(`${PAUSE_MS.heavy}`))
  await step('the autoscaler removes them for a light load', 1, () => load.tell(`${PAUSE_MS.light}`))
  const logged = await kubectl('logs', `${NAME}-0`)
  assert.match(logged, /millrace-2 has left the cluster/)
  assert.doesNotMatch(logged, /evicting/, 'a pod that is removed hands its containers over')
  await step('helm upgrade raises the minimum to three pods', 3, () => upgrade('replicas=3'))
  // The upgrade begins with the pod that has just joined.
  await sleep(ADDRESS_CACHE_MS)
  await step('helm upgrade replaces the image', 3, () => upgrade(`image.tag=${TAGS[1]}`))
  await assertTag(TAGS[1])
  await step('helm rollback restores it', 3, rollBack)
  await assertTag(TAGS[0])

  load.endInput()
  await load.finish(STEP.timeoutMs)
  assert.deepEqual(seen.complaints, [], 'no write or read fails')
  checkReader({ name: 'the Java client', log })
  const onLine = (line: string): void => console.log(line)
  await startJava('Check', [URI, SCOPE, STREAM, log], { env, heapGiB: 4, onLine }).finish(STEP.timeoutMs)
  longestMs = Math.max(longestMs, seen.waitedMs)
  console.log(
    `The longest wait for an acknowledgement was ${longestMs} ms. The target is ${WAIT_MS_TARGET} ms.`,
  )
  // The margin is for the machine's other work.
  assert.ok(longestMs <= 3 * WAIT_MS_TARGET, 'no write waits far beyond the target')
}
