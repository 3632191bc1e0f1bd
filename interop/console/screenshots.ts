/** Takes the pictures of the README and the guide from `millrace demo`. */
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import { Child } from '../../scripts/harness/child.ts'
import { MILLRACE } from '../server.ts'
import type { Browser } from '../web/chromium.ts'
import { Tab } from './tab.ts'

const GUIDE = join(import.meta.dirname, '../../docs/guide')
/** By then the orders have split, merged, and split again. */
const AGE_MS = 235_000

export async function takeScreenshots(browser: Browser): Promise<void> {
  const args = [MILLRACE, 'demo', '--free-ports', '--json']
  const demo = new Child({ name: 'the demo', command: process.execPath, args })
  try {
    const { http } = await demo.event('ready', 60_000)
    const page = await browser.newPage({ viewport: { width: 1200, height: 752 }, deviceScaleFactor: 1.5 })
    const tab = new Tab(page, String(http))
    await tab.go('', 'Busiest streams')
    console.log(`     watching the demo for ${AGE_MS / 1000} s`)
    await setTimeout(AGE_MS)
    const shoot = async (name: string): Promise<void> => {
      // Lets the canvases paint.
      await setTimeout(500)
      await page.screenshot({ path: join(GUIDE, `console-${name}.png`) })
      console.log(`ok   console-${name}.png`)
    }
    await shoot('overview')
    await tab.useTheme('dark')
    await tab.go('streams/shop/orders', 'Above the target')
    await shoot('stream')
    await tab.close()
  } finally {
    await demo.stop()
  }
}
