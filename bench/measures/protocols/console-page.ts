/** Measures the console in Chromium: its size, its first paint, and its longest task on the largest pages. */
import { setTimeout } from 'node:timers/promises'
import type { Store } from 'millrace'
import { within } from '../../../interop/child.ts'
import { type Browser, launchChromium, type Page } from '../../../interop/web/chromium.ts'
import type { Results } from '../../results.ts'

const LOADS = 5
/** Each scale replaces all segments, so the history has more than 1,000. */
const SCALES = Array.from({ length: 40 }, (_, nth) => 24 + (nth % 5))
const VIEWPORT = { width: 1280, height: 800 }
/** Notes the time of the first frame that has the overview's numbers. */
const WATCH_PAINT = `window.paintedMs = new Promise((resolve) => new MutationObserver((_, observer) => {
  if (!document.querySelector('.stats')) return
  observer.disconnect()
  requestAnimationFrame(() => setTimeout(() => resolve(performance.now())))
}).observe(document, { childList: true, subtree: true }))`
const DOWNLOADED = `performance.getEntries().filter(({ name, encodedBodySize }) => encodedBodySize && !name.includes('/api/'))
  .reduce((sum, { encodedBodySize }) => sum + encodedBodySize, 0)`

/** The server at `url` has 10,000 streams. */
export async function measurePages(results: Results, url: string, store: Store): Promise<void> {
  const figure = results.figuresOf('console')
  const stream = store.stream<number>('bench/history', { key: String })
  for (const count of SCALES) {
    await stream.writeAll(Array.from({ length: 500 }, (_, n) => n))
    await stream.scale(count)
  }
  const history = await fetch(`${url}/api/streams/bench/history/history`)
  const segments = ((await history.json()) as { segments: unknown[] }).segments.length
  if (segments < 1000) throw new Error(`The history has only ${segments} segments`)

  const browser = await launchChromium()
  try {
    // Each page has an empty cache.
    const load = async (): Promise<Page> => {
      const page = await browser.newPage({ viewport: VIEWPORT })
      await page.addInitScript(WATCH_PAINT)
      await page.goto(url)
      await within(30_000, 'the first paint', page.evaluate('paintedMs'))
      return page
    }
    const values: number[] = []
    for (let nth = 0; nth < LOADS; nth++) {
      const page = await load()
      values.push(await page.evaluate<number>('paintedMs'))
      await page.close()
    }
    figure('first useful paint', 'ms', values.toSorted((a, b) => a - b)[LOADS >> 1]!, { values })
    const page = await load()
    figure('compressed size', 'KB', (await page.evaluate<number>(DOWNLOADED)) / 1000)
    // Playwright adds its own script to the page at the first use of a locator.
    await page.getByText('Busiest streams').waitFor()

    const list = await longestTask(browser, page, async () => {
      await page.evaluate(`location.hash = '#/streams'`)
      for (const button of ['footer button:last-child', 'th:first-child button', 'th:last-child button']) {
        await page.locator(button).click()
        await setTimeout(1000)
      }
      await page.keyboard.press('/')
      await page.keyboard.type('s99')
    })
    figure('longest task with 10,000 streams', 'ms', list.ms, list)
    const picture = await longestTask(browser, page, async () => {
      await page.evaluate(`location.hash = '#/streams/bench/history'`)
      for (let x = 100; x < 900; x += 40)
        await page.locator('.picture canvas').hover({ position: { x, y: 200 } })
      await page.locator('.choice label:nth-child(2)').first().click()
    })
    figure('longest task with 1,000 segments', 'ms', picture.ms, { ...picture, segments })
  } finally {
    await browser.close()
  }
}

interface TraceEvent {
  readonly name: string
  readonly pid: number
  readonly tid: number
  /** Elapsed time and CPU time, in microseconds. */
  readonly dur?: number
  readonly tdur?: number
  readonly args: { readonly name?: string }
}

/** Also covers the next few polls. On a busy machine, `cpuMs` says more than `ms`. */
async function longestTask(
  browser: Browser,
  page: Page,
  act: () => Promise<void>,
): Promise<{ ms: number; cpuMs: number }> {
  await browser.startTracing(page, { categories: ['disabled-by-default-devtools.timeline'] })
  await act()
  await setTimeout(5000)
  const { traceEvents } = JSON.parse(String(await browser.stopTracing())) as { traceEvents: TraceEvent[] }
  const threads = traceEvents.filter(({ args }) => args.name === 'CrRendererMain')
  const tasks = traceEvents.filter(
    ({ name, pid, tid }) =>
      name === 'RunTask' && threads.some((thread) => thread.pid === pid && thread.tid === tid),
  )
  if (tasks.length === 0) throw new Error('The trace has no tasks of the main thread')
  const longest = (field: 'dur' | 'tdur'): number =>
    tasks.reduce((most, task) => Math.max(most, task[field] ?? 0), 0) / 1000
  return { ms: longest('dur'), cpuMs: longest('tdur') }
}
