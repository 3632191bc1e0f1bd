/** Keeps Kubernetes from changing the machine. A kubelet sets kernel parameters, creates cgroups and writes below /var. */
import assert from 'node:assert/strict'
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, globSync, mkdirSync, readFileSync, realpathSync, writeFileSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'

const DIRECTORY = 'MILLRACE_TEST_KUBERNETES'
/** The address of the node. The API server, DNS and MinIO listen there. */
export const NODE_HOST = '10.60.0.1'

/** The kubelet writes these values unless it finds them, and no namespace covers them. */
const KUBELET_SYSCTLS = {
  'vm/overcommit_memory': 1,
  'vm/panic_on_oom': 0,
  'kernel/panic': 10,
  'kernel/panic_on_oops': 1,
  'kernel/keys/root_maxkeys': 1_000_000,
  'kernel/keys/root_maxbytes': 25_000_000,
}
/** What the kubelet, kube-proxy and the network plugin would change. */
const WATCHED_SETTINGS = [
  ...Object.keys(KUBELET_SYSCTLS).map((name) => `/proc/sys/${name}`),
  '/proc/sys/kernel/hostname',
  '/proc/sys/net/ipv4/ip_forward',
  '/proc/sys/net/netfilter/nf_conntrack_max',
  '/sys/module/nf_conntrack/parameters/hashsize',
  '/etc/resolv.conf',
]
const WATCHED_PATHS = [
  '/sys/fs/cgroup/{*/,}{kubepods*,k8s.io}',
  '/{run,opt,var/lib}/{containerd,kubelet,cni}',
  '/var/log/{pods,containers}',
  '/usr/libexec/kubernetes',
]

/** The working directory if this process was started by `runInNamespaces`. */
export const directoryInside: string | undefined = process.env[DIRECTORY]

/**
 * Runs this script again in new namespaces, and resolves with its exit status. All processes and mounts in there end with it.
 * Rejects if a setting of the machine has changed.
 */
export async function runInNamespaces(directory: string, env: object): Promise<number> {
  const before = settingsOfMachine()
  const namespaces = ['--net', '--mount', '--pid', '--uts', '--ipc', '--kill-child', '--mount-proc']
  // The shell is process 1, which reaps the orphans of containerd.
  const init = ['sh', '-c', '"$@"; exit $?', 'init']
  const script = [process.execPath, ...process.argv.slice(1)]
  // The namespaces end with this process, even if it is killed.
  const inner = spawn('setpriv', ['--pdeathsig', 'KILL', 'unshare', ...namespaces, ...init, ...script], {
    stdio: 'inherit',
    env: { ...process.env, ...env, [DIRECTORY]: directory, TMPDIR: directory },
  })
  const [status] = (await once(inner, 'exit')) as [number | null]
  assert.deepEqual(settingsOfMachine(), before, 'The test has changed the machine')
  console.log("ok   the machine's sysctls, cgroups and mounts are unchanged")
  return status ?? 1
}

function settingsOfMachine(): object {
  const files = WATCHED_SETTINGS.filter((path) => existsSync(path))
  return {
    ...Object.fromEntries(files.map((path) => [path, readFileSync(path, 'utf8')])),
    paths: globSync(WATCHED_PATHS).toSorted(),
    mounts: kernelMounts(),
  }
}

/** The mounts below /proc and /sys, each as the fields of /proc/mounts. */
function kernelMounts(): string[][] {
  const mounts = readFileSync('/proc/self/mounts', 'utf8').split('\n')
  return mounts.map((line) => line.split(' ')).filter(([, path = '']) => /^\/(proc|sys)(\/|$)/.test(path))
}

/** Prepares the namespaces of `runInNamespaces`. Call it before any part of Kubernetes starts. */
export function isolate(directory: string): void {
  assert.equal(process.ppid, 1, `${DIRECTORY} is set outside the namespaces of the test`)
  const mount = (...args: string[]): void => void execFileSync('mount', ['--no-mtab', ...args])
  const cover = (path: string, text: string): void => {
    const file = join(directory, basename(path))
    writeFileSync(file, text)
    mount('--bind', file, path)
  }
  mount('--bind', '/proc/sys', '/proc/sys')
  // The parameters of the network belong to the namespace, so they stay writable.
  mount('--bind', '/proc/sys/net', '/proc/sys/net')
  const paths = kernelMounts().map(([, path = '']) => path)
  // Without `bind`, a remount would make the file system read-only for the whole machine.
  for (const path of ['/proc/sys', ...paths.filter((one) => one.startsWith('/sys'))])
    mount('-o', 'remount,bind,ro', path)
  for (const [name, value] of Object.entries(KUBELET_SYSCTLS)) cover(`/proc/sys/${name}`, `${value}\n`)

  const resolver = realpathSync('/etc/resolv.conf')
  for (const path of ['/run', '/var/lib', '/var/log']) mount('-t', 'tmpfs', '-o', 'mode=755', 'tmpfs', path)
  // With systemd, the file is below /run.
  if (!existsSync(resolver)) {
    mkdirSync(dirname(resolver), { recursive: true })
    writeFileSync(resolver, '')
  }
  // The clients of the test resolve names as a pod does.
  cover(resolver, `nameserver ${NODE_HOST}\nsearch default.svc.cluster.local svc.cluster.local\n`)
  // unshare has made all mounts private, so they are shared only with the pods.
  mount('--make-rshared', '/')

  for (const command of [
    'link set lo up',
    'link add name node up type bridge',
    `address add ${NODE_HOST}/24 dev node`,
    // kube-proxy translates the address of a Service only if there is a route to it.
    'route add default dev node',
  ])
    execFileSync('ip', command.split(' '))
}
