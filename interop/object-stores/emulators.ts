/** Installs and runs the emulators of Azure Blob Storage and of Google Cloud Storage. They keep their objects in memory. */
import { join } from 'node:path'
import { BlobServiceClient } from '@azure/storage-blob'
import { Child } from '../../scripts/harness/child.ts'
import { needNodePackages, needProgram } from '../../scripts/harness/programs.ts'
import { freePorts } from '../server.ts'

const AZURITE = join(import.meta.dirname, 'azurite')
const START_MS_MAX = 120_000
export const AZURE_ACCOUNT = 'millrace'
export const AZURE_KEY: string = btoa('millrace-secret')

export const needAzurite = (): Promise<void> => needNodePackages(AZURITE)
export const needFakeGcs = (): Promise<string> =>
  needProgram('fake-gcs-server', { go: 'github.com/fsouza/fake-gcs-server@v1.56.1' })

export interface Emulator extends AsyncDisposable {
  /** An empty bucket: `az://archive` or `gs://archive`. */
  readonly url: string
  readonly origin: string
  /** The variables with which Millrace reaches the bucket, by default at `origin`. */
  env(origin?: string): Record<string, string>
}

/** With `tls`, the paths of PEM files that this process trusts, it also accepts access tokens. */
export async function startAzurite(tls?: { readonly cert: string; readonly key: string }): Promise<Emulator> {
  await needAzurite()
  const [port] = await freePorts(1)
  const origin = `${tls ? 'https' : 'http'}://127.0.0.1:${port}`
  const args = [
    join(AZURITE, 'node_modules/azurite/dist/src/blob/main.js'),
    ...`--blobPort ${port} --inMemoryPersistence --silent --disableTelemetry --skipApiVersionCheck`.split(
      ' ',
    ),
    ...(tls ? ['--oauth', 'basic', '--cert', tls.cert, '--key', tls.key] : []),
  ]
  const child = new Child({
    name: 'Azurite',
    command: process.execPath,
    args,
    env: { AZURITE_ACCOUNTS: `${AZURE_ACCOUNT}:${AZURE_KEY}` },
  })
  const connection = (at = origin): string =>
    `DefaultEndpointsProtocol=http;AccountName=${AZURE_ACCOUNT};AccountKey=${AZURE_KEY};BlobEndpoint=${at}/${AZURE_ACCOUNT}`
  const service = BlobServiceClient.fromConnectionString(connection(), { retryOptions: { maxTries: 1 } })
  await child.untilReady(() => service.createContainer('archive').then(Boolean, () => false), START_MS_MAX)
  return {
    url: 'az://archive',
    origin,
    env: (at) => ({ AZURE_STORAGE_CONNECTION_STRING: connection(at) }),
    [Symbol.asyncDispose]: () => child.kill(),
  }
}

export async function startFakeGcs(): Promise<Emulator> {
  const command = await needFakeGcs()
  const [port] = await freePorts(1)
  const origin = `http://127.0.0.1:${port}`
  const args = `-scheme http -host 127.0.0.1 -port ${port} -public-host 127.0.0.1:${port} -backend memory -log-level error`
  const child = new Child({ name: 'fake-gcs-server', command, args: args.split(' ') })
  const create = (): Promise<Response> =>
    fetch(`${origin}/storage/v1/b`, { method: 'POST', body: '{"name":"archive"}' })
  await child.untilReady(
    () =>
      create().then(
        ({ ok }) => ok,
        () => false,
      ),
    START_MS_MAX,
  )
  return {
    url: 'gs://archive',
    origin,
    env: (at = origin) => ({ STORAGE_EMULATOR_HOST: at }),
    [Symbol.asyncDispose]: () => child.kill(),
  }
}
