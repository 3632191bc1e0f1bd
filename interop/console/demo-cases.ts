/** The console on `millrace demo`, as a newcomer sees it. */
import { doesNotMatch } from 'node:assert/strict'
import { Child } from '../../scripts/harness/child.ts'
import { MILLRACE } from '../server.ts'
import type { Scene } from './cases.ts'

/** Each route, with a text that only the demo's data puts there. */
const PAGES = {
  '': 'page-views',
  streams: 'scans-lyon',
  'streams/shop/orders/events': /"customer"/,
  groups: 'trends',
  'groups/reader/shop/packing': 'packing-1',
  queues: 'sending',
  tables: 'revenue',
  schemas: 'reviews-value',
  aliases: 'searches-v2',
  sets: 'all-searches',
  mirrors: 'Following',
  tenants: 'of 256 MiB',
}

export const DEMO = {
  async 'demo: fills the pages, which show segments by their numbers'({ open }: Scene): Promise<void> {
    const args = [MILLRACE, 'demo', '--free-ports', '--json']
    const demo = new Child({ name: 'the demo', command: process.execPath, args })
    await using _ = { [Symbol.asyncDispose]: async () => void (await demo.stop()) }
    const { http } = await demo.event('ready', 60_000)
    const tab = await open(String(http))
    for (const [route, text] of Object.entries(PAGES)) {
      // Otherwise the previous page could supply the text.
      await tab.go('nowhere', 'no such page')
      await tab.go(route, text)
      doesNotMatch(await tab.page.evaluate<string>('document.body.innerText'), /#epoch/)
    }
    await tab.close()
  },
}
