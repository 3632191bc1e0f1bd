/** Measures guarantees and fair shares on a disk that is slowed to 4 MB/s. The server and its clients share this process. */
import { nodeHost } from '../../../packages/millrace/src/base/node/host.ts'
import {
  Contention,
  guaranteeKept,
  shares,
} from '../../../packages/millrace/src/test-support/tenants/contention.ts'
import type { Results } from '../../results.ts'
import { temporaryDirectory } from '../../servers/directories.ts'

const SECONDS = 30

export async function measureTenants(results: Results): Promise<void> {
  const add = results.figuresOf('tenants')
  add('worst 10 s of a guaranteed segment to its guarantee', '', await onSlowDisk(guaranteeKept))
  const [one, twelve] = await onSlowDisk(shares)
  add('rate of a tenant with 1 connection', 'MB/s', one / 1e6)
  add('rate of a tenant with 12 connections', 'MB/s', twelve / 1e6)
  add('higher rate of two equal tenants to the lower', '', Math.max(one / twelve, twelve / one))
}

async function onSlowDisk<T>(measure: (tenants: Contention, seconds: number) => Promise<T>): Promise<T> {
  using directory = temporaryDirectory('tenants')
  const host = nodeHost()
  await using tenants = await Contention.start({
    hostOf: () => host,
    hostName: '127.0.0.1',
    data: directory.path,
    bytesPerSecond: 4e6,
    eventBytes: 64_000,
  })
  return await measure(tenants, SECONDS)
}
