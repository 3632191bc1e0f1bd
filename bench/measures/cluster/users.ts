/** The time from the start of a change of users until all of three nodes have shown its effect. */
import { startStorage } from '../../../interop/cluster/nodes.ts'
import { changeOn, expectToken, startWithAdmin } from '../../../interop/cluster/users.ts'
import type { Results } from '../../results.ts'
import { temporaryDirectory } from '../../servers/directories.ts'
import { fetchPravega } from '../../servers/pravega.ts'

const USERS = 1000
const TOKENS = 15

export async function measureUsers(results: Results): Promise<void> {
  const figure = results.figuresOf('users')
  for (const kind of ['minio', 'bookkeeper'] as const)
    await results.attempt(`users on ${kind}`, async () => {
      if (kind === 'bookkeeper') await fetchPravega()
      await using storage = await startStorage(kind)
      using directory = temporaryDirectory('users')
      await using cluster = await startWithAdmin({
        directory: directory.path,
        ...storage.settingsFor(directory.path),
      })
      const { nodes } = cluster
      const lines = Array.from(
        { length: USERS },
        (_, nth) => `user${nth}:$certificate:prn::/scope:team${nth},READ\n`,
      )
      await changeOn(nodes[0]!, { kind: 'importUsers', text: lines.join('') })
      const times: number[] = []
      for (let nth = 0; nth < TOKENS; nth++) {
        const [node, name, startMs] = [nodes[nth % nodes.length]!, 'admin/bench', performance.now()]
        const { secret } = await changeOn(node, { kind: 'addToken', name })
        await expectToken(nodes, secret!, 'accepted')
        const addedMs = performance.now()
        await changeOn(node, { kind: 'removeToken', name })
        await expectToken(nodes, secret!, 'unauthenticated')
        times.push(addedMs - startMs, performance.now() - addedMs)
      }
      figure(`${kind}, a change of users on three nodes`, 'ms', times)
      figure(`${kind}, slowest change of users`, 'ms', [Math.max(...times)])
    })
}
