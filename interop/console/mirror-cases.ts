/** The case of the pages for sites and mirrors. */
import { deepStrictEqual, equal, match } from 'node:assert/strict'
import { join } from 'node:path'
import { connect, open as openStore } from 'millrace'
import { runMillrace, ServerProcess } from '../server.ts'
import type { Scene } from './cases.ts'
import type { Tab } from './tab.ts'

const NAME = 'depot/parcels'
const CONFIRMED = { [`Type ${NAME}`]: NAME }

/** A server without users, which can come back at the same address. */
async function startSite(data: string) {
  const server = new ServerProcess({ data, httpPort: 0 })
  const uri = await server.ready
  return {
    uri,
    url: server.http!,
    /** While the server is down, it writes into its directory. */
    async write(name: string, count: number): Promise<void> {
      await using store = await (server.child.alive ? connect(uri) : openStore(data))
      await store.stream(name, { key: null }).writeAll(Array.from({ length: count }, (_, n) => n))
    },
    kill: () => server.child.kill(),
    restart: () => server.restart(),
    [Symbol.asyncDispose]: () => server.child.kill(),
  }
}

async function addSite(tab: Tab, name: string, uri: string): Promise<void> {
  await tab.click('Add site')
  await tab.fill({ Name: name, Address: uri })
  await tab.audit('add-site')
  await tab.submit('Add')
  await tab.see(uri)
}

const count = (tab: Tab, name: string): Promise<number> =>
  tab.page.getByRole('button', { name, exact: true }).count()

export const MIRRORS: Readonly<Record<string, (scene: Scene) => Promise<void>>> = {
  async 'mirrors: one follows, stalls, fails over and back, stops, and is deleted'({ directory, open }) {
    await using eu = await startSite(join(directory, 'eu'))
    await using us = await startSite(join(directory, 'us'))
    await eu.write(NAME, 30)
    const tab = await open(us.url)
    await tab.go('mirrors', 'No mirrors', 'No sites')
    await addSite(tab, 'eu', eu.uri)
    await tab.click('Create mirror')
    await tab.fill({ Name: NAME })
    await tab.audit('create-mirror')
    await tab.submit('Create')
    await tab.see('Following')
    await tab.audit('mirrors')
    await tab.click(NAME, 'link')
    await tab.see('Mirror of eu', 'Lag in bytes', '30 events', 'Promote')
    deepStrictEqual([await count(tab, 'Scale'), await count(tab, 'Seal')], [0, 0])
    await tab.audit('mirror')
    await tab.click('Events', 'link')
    await tab.see('Live')
    equal(await count(tab, 'Write an event'), 0)

    await eu.kill()
    await tab.see('This mirror is failing')
    await tab.go('', `The mirror ${NAME} is failing`)
    const top = runMillrace(['top', '--once', '--server', us.uri])
    match(top, /critical: The mirror depot\/parcels is failing/)
    await tab.click('Open the mirrors', 'link')
    await tab.see('Last contact', 'Failing')
    await tab.audit('mirrors-failing')
    await tab.click('Promote')
    await tab.page.getByText('Forced').click()
    await tab.see('will be missing here')
    await tab.fill(CONFIRMED)
    await tab.audit('force')
    await tab.submit('Force promotion')
    await tab.see('No mirrors')
    await us.write(NAME, 5)

    // Once the old source is back, it is fenced and refuses writes.
    await eu.write(NAME, 2)
    await eu.restart()
    const other = await open(eu.url)
    await other.go('mirrors', 'Stopped', 'No sites')
    await addSite(other, 'us', us.uri)
    await other.go('', 'Rejoin it to the site that has taken over')
    await other.click('Open the mirrors', 'link')
    await other.click('Rejoin')
    await other.audit('rejoin')
    await other.submit('Rejoin')
    await other.see(`${NAME}.unreplicated has 2 events`, 'Following')
    await other.audit('rejoined')
    await other.click('Dismiss')
    await other.click(NAME, 'link')
    await other.see('Mirror of us', '35 events')
    await other.click('Promote')
    await other.fill(CONFIRMED)
    await other.submit('Promote')
    await other.page.getByRole('button', { name: 'Seal' }).waitFor()
    await tab.see('Following')

    await other.click('Delete')
    await other.fill(CONFIRMED)
    await other.submit('Delete')
    await other.close()
    await tab.see('Stopped')
    await tab.audit('mirrors-stopped')
    await tab.go('', `The mirror ${NAME} has stopped`)
    await tab.go('mirrors', 'Last contact')
    await tab.click('Delete')
    await tab.fill(CONFIRMED)
    await tab.see('This may be the only copy of some events.')
    await tab.audit('delete-only-copy')
    await tab.page.getByText('Delete it by force').click()
    await tab.submit('Delete')
    await tab.see('No mirrors')
    await tab.click('Remove')
    await tab.submit('Remove')
    await tab.see('No sites')
    await tab.close()
  },
}
