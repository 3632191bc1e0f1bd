/** Installs and runs Pravega's schema registry server, which keeps all its state in table segments. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { needJava } from '../java.ts'
import { freePorts } from '../server.ts'

const PROJECT = import.meta.dirname
const START_MS_MAX = 120_000
const REQUEST_MS_MAX = 120_000

export async function needSchemaRegistry(): Promise<void> {
  await needJava(PROJECT)
}

export interface Registry extends AsyncDisposable {
  /** Sends a request below `/v1/groups`. */
  call<T = unknown>(method: string, path: string, body?: object): Promise<{ status: number; body: T }>
}

/** `login` is `name:password`, for a server with users. */
export async function startRegistry(options: {
  readonly directory: string
  readonly controller: string
  readonly login: string | undefined
}): Promise<Registry> {
  const { directory, controller, login } = options
  const [port] = await freePorts(1)
  const settings = {
    'service.rest.published.host.nameOrIp': '127.0.0.1',
    'service.rest.listener.port': port,
    'store.pravega.controller.connect.uri': controller,
    'store.pravega.controller.connect.auth.method': login === undefined ? '' : 'Basic',
    'store.pravega.controller.connect.auth.token': Buffer.from(login ?? '').toString('base64'),
  }
  const file = join(directory, 'registry.properties')
  const lines = Object.entries(settings).map(([name, value]) => `schemaRegistry.${name}=${value}\n`)
  writeFileSync(file, lines.join(''))
  const main = 'io.pravega.schemaregistry.service.Main'
  const args = ['-Xmx512m', `-Dconf.file=${file}`, '-cp', `${join(PROJECT, 'target/lib')}/*`, main]
  const child = new Child({ name: 'the schema registry', command: 'java', args, cwd: directory })
  const url = `http://127.0.0.1:${port}`
  await child.untilReady(
    () =>
      fetch(`${url}/ping`).then(
        ({ ok }) => ok,
        () => false,
      ),
    START_MS_MAX,
  )
  return {
    async call(method, path, body) {
      const response = await fetch(`${url}/v1/groups${path}`, {
        method,
        headers: { 'content-type': 'application/json' },
        body: body === undefined ? null : JSON.stringify(body),
        signal: AbortSignal.timeout(REQUEST_MS_MAX),
      })
      if (response.status >= 500) throw child.failure(`answered ${method} ${path} with ${response.status}`)
      const text = await response.text()
      return { status: response.status, body: (text.startsWith('{') ? JSON.parse(text) : text) as never }
    },
    [Symbol.asyncDispose]: () => child.kill(),
  }
}
