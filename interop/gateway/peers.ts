/** Installs the clients of the gateway, and starts it. */
import { join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { librariesOf, needDebianTree, needPythonPackages } from '../../scripts/harness/programs.ts'
import { MILLRACE } from '../server.ts'

/** Unpacked Debian packages, and the environment in which their programs find their libraries. */
export interface Unpacked {
  readonly home: string
  readonly env: Readonly<Record<string, string>>
}

async function unpacked(name: string, packages: readonly string[]): Promise<Unpacked> {
  const home = await needDebianTree(name, packages)
  const LD_LIBRARY_PATH = librariesOf(home)
  return { home, env: { LD_LIBRARY_PATH, PATH: `${join(home, 'usr/bin')}:${process.env['PATH']}` } }
}

export function needLibnfs(): Promise<Unpacked> {
  return unpacked('libnfs', ['libnfs-utils'])
}

export function needLinux(): Promise<Unpacked> {
  return unpacked('linux', ['qemu-system-x86', 'linux-image-cloud-amd64', 'busybox-static'])
}

export async function needHdfsPython(): Promise<string> {
  await needPythonPackages(import.meta.dirname)
  return join(import.meta.dirname, 'target/venv/bin/python')
}

export function nfsUrl(port: number, path: string): string {
  return `nfs://127.0.0.1${path}?version=3&nfsport=${port}&mountport=${port}`
}

/** Resolves once the gateway listens. */
export async function startGateway(
  args: readonly string[],
  { env, millrace = MILLRACE }: { env?: Record<string, string>; millrace?: string } = {},
): Promise<{ readonly child: Child; readonly nfsPort: number; readonly webhdfsPort: number }> {
  const all = [millrace, 'gateway', '--json', ...args]
  const child = new Child({ name: 'the gateway', command: process.execPath, args: all, env })
  const { nfsPort, webhdfsPort } = await child.event('ready', 60_000)
  return { child, nfsPort: Number(nfsPort), webhdfsPort: Number(webhdfsPort) }
}
