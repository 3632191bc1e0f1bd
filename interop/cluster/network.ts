/**
 * Gives each node a network namespace, and drops packets between them with nftables. The process that uses this runs in a
 * user and network namespace of its own, where it is the router. So it needs no root, and the machine's network is unchanged.
 */
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { dirname } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { librariesOf, needProgram } from '../../scripts/harness/programs.ts'

const INSIDE = 'MILLRACE_TEST_IN_NAMESPACE'
const NFT = [
  'nftables',
  'libnftables1',
  'libnftnl11',
  'libjansson4',
  'libmnl0',
  'libxtables12',
  'libedit2',
  'libbsd0',
]
const IP = ['iproute2', 'libbpf1', 'libelf1', 'libmnl0', 'libbsd0', 'libcap2']
/** The servers of the storage listen here. Clients have other addresses, so a node can lose either alone. */
export const STORAGE_HOST = '10.53.0.1'

export type Link = 'peers' | 'storage' | 'clients'

/** Runs a command with these arguments. */
type Tool = (args: string) => void

export async function needNetworkTools(): Promise<{
  readonly ip: Tool
  readonly nft: Tool
  readonly ipIn: (pid: number) => Tool
}> {
  const [ip, nft] = [await needProgram('ip', { debian: IP }), await needProgram('nft', { debian: NFT })]
  return {
    ip: toolOf(ip),
    nft: toolOf(nft),
    ipIn: (pid) => toolOf(ip, launcherOf(pid)),
  }
}

function toolOf(path: string, launcher: readonly string[] = []): Tool {
  const home = dirname(path).replace(/(\/usr)?\/s?bin$/, '')
  const env = { ...process.env, LD_LIBRARY_PATH: home === '' ? '' : librariesOf(home) }
  const [command, ...start] = [...launcher, path]
  return (args) => void execFileSync(command, [...start, ...args.split(' ')], { env })
}

function launcherOf(pid: number): string[] {
  return ['nsenter', '--target', `${pid}`, '--net']
}

/** Runs this script again in new namespaces, and exits with its status. There it returns. Install programs first. */
export async function enterNamespace(): Promise<void> {
  if (process.env[INSIDE] !== undefined) return
  const args = ['--map-root-user', '--net', process.execPath, ...process.argv.slice(1)]
  const inner = spawn('unshare', args, { stdio: 'inherit', env: { ...process.env, [INSIDE]: '1' } })
  process.once('exit', () => inner.kill())
  const [status] = (await once(inner, 'exit')) as [number | null]
  process.exit(status ?? 1)
}

export interface Network extends AsyncDisposable {
  readonly machines: readonly { readonly host: string; readonly launcher: readonly string[] }[]
  /** Silently drops the packets of these links of a machine, in both directions. */
  cut(host: string, ...links: Link[]): void
  /** Answers the packets between a machine and its peers with TCP resets, as a firewall can. */
  reject(host: string): void
  heal(): void
}

/** Call after `enterNamespace`. */
export async function startNetwork(count: number): Promise<Network> {
  const { ip, ipIn, nft } = await needNetworkTools()
  ip('link set lo up')
  ip(`address add ${STORAGE_HOST}/32 dev lo`)
  execFileSync('sh', ['-c', 'echo 1 > /proc/sys/net/ipv4/ip_forward'])
  nft('add table ip faults')
  for (const hook of ['input', 'output', 'forward'])
    nft(`add chain ip faults ${hook} { type filter hook ${hook} priority 0 ; }`)
  const holders: Child[] = []
  const machines: Network['machines'][number][] = []
  for (let nth = 1; nth <= count; nth++) {
    // It keeps the namespace while the node is down.
    const holder = new Child({ name: 'unshare', command: 'unshare', args: ['--net', 'cat'] })
    holders.push(holder)
    holder.tell('{"event":"inside"}')
    await holder.event('inside', 60_000)
    const [router, host, inside] = [`10.53.${nth}.1`, `10.53.${nth}.2`, ipIn(holder.pid)]
    ip(`link add name node${nth} up type veth peer name eth0 netns ${holder.pid}`)
    ip(`address add ${router}/24 dev node${nth}`)
    inside('link set lo up')
    inside('link set eth0 up')
    inside(`address add ${host}/24 dev eth0`)
    inside(`route add default via ${router}`)
    machines.push({ host, launcher: launcherOf(holder.pid) })
  }
  return {
    machines,
    cut(host, ...links) {
      for (const link of links) {
        const [from, to] = link === 'peers' ? ['forward', 'forward'] : ['input', 'output']
        const other = `${link === 'storage' ? '==' : '!='} ${STORAGE_HOST}`
        nft(`add rule ip faults ${from} ip saddr ${host} ip daddr ${other} drop`)
        nft(`add rule ip faults ${to} ip daddr ${host} ip saddr ${other} drop`)
      }
    },
    reject(host) {
      for (const end of ['saddr', 'daddr'])
        nft(`add rule ip faults forward ip ${end} ${host} ip protocol tcp reject with tcp reset`)
    },
    heal: () => nft('flush table ip faults'),
    [Symbol.asyncDispose]: async () => void (await Promise.all(holders.map((holder) => holder.kill()))),
  }
}
