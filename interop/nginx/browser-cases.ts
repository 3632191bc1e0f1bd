/** Web pages and the console behind nginx, in Chromium. */
import { deepStrictEqual } from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { buildConsole } from '../../scripts/build-console.ts'
import { webBundle } from '../../scripts/web-bundle.ts'
import type { Tab } from '../console/tab.ts'
import { type Browser, launchChromium, type Page } from '../web/chromium.ts'
import { type Cases, jsonOf, withLogin } from './cases.ts'

const pageOf = (url: string, token: string): string => `<!doctype html>
<script type="importmap">{ "imports": { "millrace/web": "/web.js" } }</script>
<script type="module">
  import { connect } from 'millrace/web'
  Object.assign(window, { source: [], read: [], errors: 0, retries: 0 })
  const events = new EventSource('${url}/api/streams/shop/live/events?access_token=${token}')
  events.onmessage = ({ data }) => source.push(JSON.parse(data).value)
  events.onerror = () => errors++
  const store = connect('${url}', { token: '${token}', onRetry: () => retries++ })
  for await (const { value } of store.stream('shop/live').read()) read.push(value)
</script>`

const until = (page: Page, condition: string): Promise<unknown> =>
  page.waitForFunction(condition, undefined, { timeout: 120_000 })

async function launch(): Promise<Browser & AsyncDisposable> {
  buildConsole()
  const browser = await launchChromium(['--no-proxy-server', '--ignore-certificate-errors'])
  return Object.assign(browser, { [Symbol.asyncDispose]: () => browser.close() })
}

async function showEvents(page: Page, url: string, stream: string): Promise<Tab> {
  // Loading this module installs axe-core, which the cases without a browser do not need.
  const tab = new (await import('../console/tab.ts')).Tab(page, url)
  await tab.go(`streams/${stream}/events`)
  await tab.logIn('ada')
  await tab.see('"first"')
  return tab
}

export const BROWSER: Cases = {
  async 'browser: EventSource, millrace/web and the console resume after all nodes were down'({
    call,
    cluster,
    nginx,
    recover,
  }) {
    const write = (value: string): Promise<unknown> => jsonOf(call('POST', 'streams/shop/live/events', value))
    await write('first')
    const { token } = await jsonOf<{ token: string }>(
      call('POST', 'tokens', { stream: 'shop/live', permission: 'read', ttlMs: 600_000 }),
    )
    const script = await webBundle({ minify: true })
    await using site = createServer(({ url }, response) => {
      response.setHeader('content-type', url === '/' ? 'text/html' : 'text/javascript')
      response.end(url === '/' ? pageOf(nginx.url, token) : script)
    })
    await once(site.listen(0, '127.0.0.1'), 'listening')
    await using browser = await launch()
    const pages: Page[] = []
    const open = async (): Promise<void> => {
      pages.push(await browser.newPage())
      await pages.at(-1)!.goto(`http://pr-1.preview.localhost:${(site.address() as AddressInfo).port}/`)
    }
    await open()
    await until(pages[0]!, 'source.length > 0 && read.length > 0')
    const tab = await showEvents(await browser.newPage(), nginx.url, 'shop/live')
    for (const end of ['stop', 'kill'] as const) {
      await cluster[end]()
      // This page has never reached a node.
      await open()
      await until(pages.at(-1)!, 'errors > 3 && retries > 1')
      await tab.see('The server has not answered')
      await recover()
      await write(end)
      for (const page of pages) await until(page, `source.includes('${end}') && read.includes('${end}')`)
      await tab.see(`"${end}"`)
    }
    const all = ['first', 'stop', 'kill']
    for (const page of pages) deepStrictEqual(await page.evaluate('[source, read]'), [all, all])
    deepStrictEqual(await tab.page.getByText('"first"').count(), 1)
  },

  async "browser: the console works behind the proxy's login, whether or not that is passed on"({
    call,
    startVariant,
  }) {
    await jsonOf(call('POST', 'streams/shop/guarded/events', 'first'))
    await using browser = await launch()
    for (const isPassedOn of [false, true]) {
      await using nginx = await startVariant((site, login) =>
        withLogin(site, isPassedOn ? login.replace(/proxy_set_header.*/, '') : login),
      )
      const page = await browser.newPage({ httpCredentials: { username: 'staff', password: 'door' } })
      await (await showEvents(page, nginx.url, 'shop/guarded')).close()
    }
  },
}
