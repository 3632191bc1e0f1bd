/** Runs a shell script on Debian's kernel under QEMU, so that Linux's NFS client is tested without root or a mount here. */
import { execFileSync } from 'node:child_process'
import { cpSync, globSync, mkdirSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { needLinux } from './peers.ts'

/** In the order of their dependencies. A kernel may have some built in. */
const MODULES = [
  'virtio_ring virtio virtio_pci_modern_dev virtio_pci_legacy_dev virtio_pci failover net_failover virtio_net',
  'netfs fscache sunrpc grace lockd nfs_acl nfs nfsv3',
].flatMap((line) => line.split(' '))

/** The script runs in the mounted root of the gateway at this port of loopback. */
export async function bootLinux(directory: string, port: number, script: string): Promise<Child> {
  const { home, env } = await needLinux()
  const find = (pattern: string): string[] => globSync(join(home, pattern))
  const root = join(directory, 'initramfs')
  for (const name of ['bin', 'dev', 'mnt', 'proc']) mkdirSync(join(root, name), { recursive: true })
  const busybox = find('{usr/,}bin/busybox')[0]!
  cpSync(busybox, join(root, 'bin/busybox'))
  const all = find('{usr/,}lib/modules/*/kernel/**/*.ko*')
  const modules = MODULES.flatMap((name) => all.filter((path) => basename(path).startsWith(`${name}.ko`)))
  for (const path of modules) cpSync(path, join(root, basename(path)))
  const options = `vers=3,proto=tcp,port=${port},mountport=${port},mountproto=tcp,nolock,noacl,actimeo=1,addr=10.0.2.2`
  const init = `#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t devtmpfs dev /dev
${modules.map((path) => `insmod /${basename(path)}`).join('\n')}
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0
echo
mount -t nfs -o ${options} 10.0.2.2:/ /mnt && cd /mnt && {
${script}
}
poweroff -f
`
  writeFileSync(join(root, 'init'), init, { mode: 0o755 })
  execFileSync('sh', ['-c', `find . | '${busybox}' cpio -o -H newc > ../initrd 2> /dev/null`], { cwd: root })
  const args = [
    ...find('usr/share/{qemu,seabios}').flatMap((path) => ['-L', path]),
    ...'-accel tcg -m 256 -nodefaults -display none -no-reboot -serial stdio'.split(' '),
    ...'-netdev user,id=net -device virtio-net-pci,netdev=net,romfile='.split(' '),
    '-kernel',
    find('boot/vmlinuz-*')[0]!,
    '-initrd',
    join(directory, 'initrd'),
    '-append',
    'console=ttyS0 quiet panic=-1',
  ]
  const QEMU_MODULE_DIR = find('usr/lib/*/qemu')[0] ?? ''
  return new Child({ name: 'QEMU', command: 'qemu-system-x86_64', args, env: { ...env, QEMU_MODULE_DIR } })
}
