/** Runs nginx with the configuration of the guide. Only its addresses and paths are replaced. */
import { mkdtempSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { needProgram } from '../../scripts/harness/programs.ts'
import { blocksOf } from '../../scripts/snippets.ts'
import { certify, freePorts } from '../server.ts'

export interface Nginx extends AsyncDisposable {
  readonly url: string
  /** The path of the CA's certificate. */
  readonly ca: string
}

export function needNginx(): Promise<string> {
  return needProgram('nginx', { debian: ['nginx'], conda: ['nginx'] })
}

/** `edit` gets the guide's configuration, and its lines for a login as `staff:door`. */
export async function startNginx(
  parent: string,
  upstreamPorts: readonly number[],
  edit: (site: string, login: string) => string = (site) => site,
): Promise<Nginx> {
  const directory = mkdtempSync(join(parent, 'nginx-'))
  const [port] = await freePorts(1)
  const { ca } = certify(directory, '127.0.0.1')
  const [guide = '', login = ''] = blocksOf('docs/guide/reverse-proxy.md', 'nginx')
  const site = edit(guide, login)
    .replace(/10\.0\.0\.1(\d):10081/g, (_, n) => `127.0.0.1:${upstreamPorts[n - 1]}`)
    .replace('listen 443', `listen 127.0.0.1:${port}`)
    .replace(/\/etc\/nginx(\/tls)?/g, directory)
  const paths = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(
    (name) => `${name}_temp_path ${name};`,
  )
  writeFileSync(join(directory, 'staff'), 'staff:{PLAIN}door\n')
  writeFileSync(
    join(directory, 'nginx.conf'),
    `daemon off; master_process off; pid nginx.pid; events {} http { access_log off; ${paths.join(' ')} ${site} }`,
  )
  const args = ['-e', 'stderr', '-p', directory, '-c', 'nginx.conf']
  const child = new Child({ name: 'nginx', command: await needNginx(), args })
  const url = `https://127.0.0.1:${port}`
  await child.untilReady(() => fetch(`${url}/healthz`).then(Boolean, () => false), 60_000)
  return { url, ca, [Symbol.asyncDispose]: () => child.kill() }
}
