/**
 * `power-server.ts --data DIR --controller-port N --segment-store-port N --json`: the real server on a disk that loses unsynced writes
 * when the process is killed, as in a power cut. MILLRACE_TEST_POWER_SEED decides what is lost. SIGUSR2 plants a bug: see
 * lying-disk.ts.
 */
import { parseArgs } from 'node:util'
import { showAddress } from '../../src/base/host.ts'
import { nodeHost } from '../../src/base/node/host.ts'
import { startServer } from '../../src/server/server.ts'
import { powerDisk } from '../../src/test-support/disks/power-disk.ts'
import { lyingDisk } from './lying-disk.ts'

const { values } = parseArgs({
  options: {
    data: { type: 'string' },
    'controller-port': { type: 'string' },
    'segment-store-port': { type: 'string' },
    json: { type: 'boolean' },
  },
})
const real = nodeHost()
const seed = process.env['MILLRACE_TEST_POWER_SEED'] ?? '1'
const disk = lyingDisk(powerDisk(real.disk, { seed }))
process.once('SIGUSR2', () => disk.lie(() => console.log(JSON.stringify({ event: 'lied' }))))
const server = await startServer({
  host: { ...real, disk },
  data: values.data ?? './millrace-data',
  // Either client may create the stream, and Java's reads it.
  defaultKind: 'plain',
  listen: {
    controller: { host: '127.0.0.1', port: Number(values['controller-port'] ?? 0) },
    segmentStore: { host: '127.0.0.1', port: Number(values['segment-store-port'] ?? 0) },
  },
  // Small files. Every other server makes them sparse, as all servers do under high load.
  log: {
    fileBytesFirst: 1024 * 1024,
    fileBytesMax: 8 * 1024 * 1024,
    sparseFromBytes: (Number(seed.at(-1)) % 2) * 64 * 1024,
  },
  onEvent: (event) => {
    if (event.kind === 'replaying' || event.kind === 'recovered' || event.kind === 'deleted') return
    console.error(JSON.stringify(event))
    if (event.kind === 'store-failed') process.exit(1)
  },
})
const controller = `tcp://${showAddress(server.controllerAddress!)}`
console.log(JSON.stringify({ event: 'ready', controller }))
process.once('SIGTERM', () => void server.close().then(() => process.exit(0)))
