import { type Context, isDamage } from './context.ts'
import type { Membership } from './contract.ts'
import { encodeState, type Znodes } from './format.ts'

export function zooKeeperMembership<Roster extends { readonly version: number }>(
  context: Context,
  znodes: Znodes,
): Membership<Roster> {
  const { zooKeeper, roster: path } = znodes
  const read = () => znodes.read<{ readonly roster: Roster; readonly proposal: string }>(path)
  const readIfIntact = () =>
    read().catch((error: unknown) => {
      if (!isDamage(error)) throw error
      return undefined
    })

  /** `version` is that of the znode, if it exists. */
  async function write(roster: Roster, version: number | undefined): Promise<boolean> {
    // Identifies a write whose answer was lost, even if another node has proposed an equal roster.
    const proposal = context.host.random.bytes(12).toString('hex')
    const data = encodeState({ proposal, roster })
    const change = version === undefined ? { create: path, data } : { set: path, data, version }
    return (await zooKeeper.write(change)) === 'done' || (await read())?.state.proposal === proposal
  }

  return {
    read: async () => (await read())?.state.roster,
    async propose(roster) {
      const stored = await read()
      if (stored !== undefined && stored.state.roster.version !== roster.version - 1) return false
      return write(roster, stored?.version)
    },
    async lastIntact() {
      const roster = (await readIfIntact())?.state.roster
      return { roster, version: roster?.version ?? 0 }
    },
    async replace(roster) {
      const znode = await zooKeeper.get(path)
      return (
        ((await readIfIntact())?.state.roster.version ?? 0) < roster.version && write(roster, znode?.version)
      )
    },
    isAlive: async (member) => (await zooKeeper.get(`${znodes.alive}/${member}`)) !== undefined,
  }
}
