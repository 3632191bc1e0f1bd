/** Kills a server under load and restarts it immediately. Measures the outage, and checks that no event is lost. */
import { setTimeout } from 'node:timers/promises'
import { freePorts } from '../../../interop/server.ts'
import { temporaryDirectory } from '../../../interop/servers/directories.ts'
import { toArguments } from '../../clients/workload.ts'
import { ownProgram } from '../../program.ts'
import { type Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { check } from '../runs.ts'

const TIMES = 3
const EVENT_BYTES = 1024
const MS_MAX = 120_000
const AFTERWARDS_MS = 2000

export async function measureCrash(results: Results): Promise<void> {
  const values: number[] = []
  for (let time = 0; time < TIMES; time++) values.push(await crashOnce())
  const name = 'kill -9 under load until acks flow again'
  results.figuresOf('crash')(name, 'ms', values)
}

async function crashOnce(): Promise<number> {
  using temporary = temporaryDirectory('crash')
  const [controllerPort = 0, segmentStorePort = 0] = await freePorts(2)
  const options = { directory: temporary.path, controllerPort, segmentStorePort }
  await using before = await MillraceServer.start(options)
  const streams = { load: 'crash-load', probe: 'crash-probe' }
  const names = { uri: before.uri, loadStream: streams.load, probeStream: streams.probe }
  await using client = ownProgram('clients/outage.ts', toArguments(names))
  await client.event('loaded', MS_MAX)
  // The load continues until and after the kill.
  await setTimeout(AFTERWARDS_MS / 4)
  client.forget()
  const killedAtMs = performance.now()
  await before.kill()
  await using server = await MillraceServer.start(options)
  const resumed = await client.event('resumed', MS_MAX)
  await setTimeout(AFTERWARDS_MS)
  client.tell('stop')
  const result = await client.event('result', MS_MAX)
  await client.finish(MS_MAX)
  for (const [kind, stream] of Object.entries(streams)) {
    const where = { uri: server.uri, scope: 'bench', stream, eventBytes: EVENT_BYTES }
    const { problem } = await check(where, [Number(result[kind])])
    if (problem !== undefined) throw new Error(`${stream} failed verification after the crash: ${problem}`)
  }
  return resumed.atMs - killedAtMs
}
