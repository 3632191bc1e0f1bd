/** Installs the parts of Kubernetes. Debian's packages are only unpacked, so they start no service. */
import { globSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { needHelm } from '../../scripts/harness/deploy-programs.ts'
import { librariesOf, needDebianTree, needProgram } from '../../scripts/harness/programs.ts'

const KUBERNETES = ['server', 'node', 'client'].map((part) => `kubernetes-${part}=1.34.3`)
const DEBIAN = ['containerd', 'runc', 'containernetworking-plugins', 'nftables', 'iproute2', 'busybox-static']

export interface Programs {
  /** The root of the Debian packages. */
  readonly debian: string
  /** With these variables, every program is found by its name. */
  readonly env: { readonly PATH: string; readonly LD_LIBRARY_PATH: string }
}

export async function needKubernetes(): Promise<Programs> {
  const conda = [
    await needProgram('kube-apiserver', { conda: KUBERNETES }),
    await needProgram('etcd', { conda: ['etcd'] }),
    await needProgram('coredns', { conda: ['coredns'] }),
    await needHelm(),
  ]
  const debian = await needDebianTree('containerd', DEBIAN)
  const directories = [...conda.map(dirname), ...globSync(join(debian, '{usr/,}{s,}bin'))]
  return {
    debian,
    env: {
      PATH: [...directories, process.env['PATH']].join(':'),
      LD_LIBRARY_PATH: librariesOf(debian),
    },
  }
}
