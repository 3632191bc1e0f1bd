/** What a user does in the console. Each case has a tab of its own, and changes only its own resources. */
import { deepStrictEqual, equal, match, ok, rejects } from 'node:assert/strict'
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import { codecs, type Store } from 'millrace'
import { contextOf } from '../../src/client/store.ts'
import { longsOfUuid, parseUuid } from '../../src/protocol/uuid.ts'
import { range } from '../../src/test-support/harness/values.ts'
import { ServerProcess } from '../server.ts'
import type { Tab } from './tab.ts'

export interface Scene {
  /** On a server that keeps writing to `shop/orders`. `ada` may do everything, and `ben` only read that stream. */
  readonly tab: Tab
  readonly store: Store
  readonly directory: string
  /** Calls the HTTP API as `ada`. */
  api(method: string, path: string, json?: unknown): Promise<unknown>
  /** Opens a tab on another server. */
  open(url: string): Promise<Tab>
  /** Kills the server, and starts it again after `meanwhile`. */
  restart(meanwhile: () => Promise<void>): Promise<void>
}

export type Cases = Readonly<Record<string, (scene: Scene) => Promise<void>>>

const HTML = '<img src="//example.invalid/x" onerror="window.ran = true"><script>window.ran = true</script>'

export async function enter(tab: Tab, route: string, ...texts: (string | RegExp)[]): Promise<void> {
  await tab.go(route)
  await tab.logIn('ada')
  await tab.see('ada', ...texts)
}

/** Submits the dialog twice. While the first request runs, the dialog cannot be closed. */
async function writeWithLostResponse(tab: Tab): Promise<void> {
  await tab.page.evaluate(`{
    const send = fetch
    window.fetch = async (url, request) => {
      const response = await send(url, request)
      if (request?.method !== 'POST' || !url.includes('/events')) return response
      window.fetch = send
      await new Promise((resolve) => (window.loseResponse = resolve))
      throw new TypeError('The response is lost')
    }
  }`)
  await tab.click('Write')
  await tab.page.locator('dialog[closedby=none] button:disabled:text("Cancel")').waitFor()
  await tab.page.evaluate(`(async () => {
    while (!window.loseResponse) await new Promise((resolve) => setTimeout(resolve, 10))
    loseResponse()
    delete window.loseResponse
  })()`)
  await tab.page.getByRole('dialog').getByText('The server does not answer.').waitFor()
  await tab.submit('Write')
}

export const SHORT: Cases = {
  async 'pages: each shows the live store'({ tab }) {
    await enter(tab, '', 'Busiest streams', 'shop/billing', /^[1-9][\d.]*\/s$/)
    await tab.audit('overview')
    await tab.go('streams', 'shop/orders')
    await tab.audit('streams')
    await tab.click('shop/orders', 'link')
    await tab.see('Split 2 into 4', 'Merge 4 into 3', 'team=checkout')
    await tab.audit('stream')
    await tab.click('Events', 'link')
    await tab.see('"customer"')
    await tab.audit('events')
    await tab.go('groups', 'shop/billing')
    await tab.audit('groups')
    await tab.click('shop/billing', 'link')
    await tab.see('Assignment')
    await tab.audit('group')
    await tab.go('tables/shop/stock', 'kettle')
    await tab.audit('table')
    await tab.go('cluster', 'This is a single server', 'PostgreSQL')
    await tab.audit('single')
  },

  async 'login: a user is offered only what the user may do, and returns to the page when the session ends'({
    tab,
  }) {
    tab.expected = /status of 401/
    await tab.go('streams/shop/orders?span=300')
    await tab.logIn('ben', 'wrong')
    await tab.page.getByRole('alert').waitFor()
    await tab.audit('login')
    await tab.logIn('ben')
    await tab.see('Segments over time', /^Events$/)
    deepStrictEqual(await tab.page.locator('.page-head button').allInnerTexts(), [])
    equal(await tab.page.getByRole('link', { name: 'Cluster' }).count(), 0)
    await tab.page.context().clearCookies()
    await tab.see('Your session has ended')
    await tab.logIn('ben')
    await tab.see('Segments over time')
    match(tab.page.url(), /#\/streams\/shop\/orders\?span=300$/)
    await tab.go('streams', 'shop/orders')
    deepStrictEqual(await tab.page.locator('tbody a, .page-head button').allInnerTexts(), ['shop/orders'])
    await tab.go('', 'what you may see')
    tab.expected = /status of 403/
    await tab.go('cluster', 'You may not see this')
    await tab.click('Log out')
    await tab.see('Password')
  },

  async 'routes: a name may contain the special characters of a URL'({ tab, store, api }) {
    const subjects = ['a/b', 'a#b?c', 'a%2Fb', '100%/b']
    await store.stream('routes/orders').create()
    for (const subject of subjects)
      await api('POST', `../registry/routes/subjects/${encodeURIComponent(subject)}/versions`, {
        schema: '"int"',
      })
    await enter(tab, 'schemas')
    for (const subject of subjects) {
      await tab.go(`schemas/routes/${encodeURIComponent(subject)}`, 'Compatibility')
      deepStrictEqual(await tab.page.locator('h1').allInnerTexts(), [subject])
      await tab.see('1 version')
      await tab.go('streams', 'shop/orders')
    }
  },

  async 'routes: a parameter keeps its text, belongs to its page, and adds nothing to the history'({ tab }) {
    const filter = '%41/#?&+'
    const route = () => tab.page.evaluate('location.search + location.hash')
    await enter(tab, 'groups', 'shop/billing')
    await tab.click('Streams', 'link')
    await tab.fill({ 'Search streams': filter })
    equal(await route(), `#/streams?filter=${encodeURIComponent(filter)}`)
    await tab.page.evaluate('history.back()')
    await tab.see('shop/billing')
    equal(await route(), '#/groups')
    await tab.page.evaluate('history.forward()')
    equal(await tab.page.getByLabel('Search streams').inputValue(), filter)
  },

  async 'events: HTML, binary and 8 MiB are shown as what they are'({ tab, store }) {
    const stream = store.stream('odd/events', { key: () => 'one', codec: codecs.bytes })
    await stream.writeAll([
      Buffer.from(HTML),
      Buffer.from([0, 255, 254, 1]),
      Buffer.alloc(8 * 2 ** 20 - 8, 'x'),
    ])
    await enter(tab, 'streams/odd/events/events?from=head', HTML, 'Binary', '8 MiB')
    await tab.page.getByText(HTML).click()
    await tab.page.getByRole('dialog').getByText(HTML).waitFor()
    await tab.audit('event')
    await tab.click('Close')
    await tab.page.getByText('Binary').click()
    await tab.page.getByRole('dialog').getByText('00 ff fe 01').waitFor()
    await tab.click('Close')
    await tab.page.getByText('xxxxxxxx').click()
    await tab.see('of 8 MiB')
    equal(await tab.page.evaluate('window.ran'), undefined)
  },
}

export const LONG: Cases = {
  async 'records: creates each kind, writes headers, filters, and seeks'({ tab, store }) {
    await enter(tab, 'streams')
    for (const [kind, badge] of [
      ['Metadata', 'Stream with metadata'],
      ['Topic', /^Topic$/],
    ] as const) {
      await tab.go('streams')
      await tab.click('Create stream')
      await tab.fill({ Scope: 'kinds', Name: kind.toLowerCase() })
      await tab.click(kind, 'radio')
      await tab.submit('Create')
      await tab.see('Tail position', badge)
      const stream = store.stream<number>(`kinds/${kind.toLowerCase()}`, { key: (n) => `user-${n % 3}` })
      await stream.writeAll([0, 1, 2, 3])
      const position = await stream.cut('tail')
      await stream.remove('user-0')
      await tab.click('Events', 'link')
      await tab.click('Write an event')
      await tab.fill({ Key: 'ada', Headers: 'trace=7' })
      await writeWithLostResponse(tab)
      await tab.see('trace=7', 'Tombstone')
      equal(await tab.page.getByRole('button', { name: 'Scale' }).count(), kind === 'Topic' ? 0 : 1)
      for (const [by, text, count] of [
        ['Key', 'user-0', 3],
        ['Header', 'trace=7', 1],
        ['Text', 'USER', 5],
      ] as const) {
        await tab.click(by, 'radio')
        await tab.fill({ Filter: text })
        await tab.see(`${count} of 6 `)
      }
      await tab.fill({ Filter: '' })
      await tab.click('Position', 'radio')
      await tab.fill({ 'Start position': position })
      await tab.see('2 events. There are no more.')
    }
    await tab.click('Offset', 'radio')
    await tab.fill({ 'Start offset': '3' })
    await tab.see('3 records. There are no more.')
    await tab.audit('offset')
  },

  async 'streams: create, edit, scale, write, truncate, seal and delete do what their previews say'({
    tab,
    store,
  }) {
    const name = 'made/here'
    const stream = store.stream<number>(name, { key: null, create: false })
    await enter(tab, 'streams')
    await tab.click('Create stream')
    await tab.fill({ Scope: 'made', Name: 'here', Tags: 'team=web' })
    await tab.audit('create')
    await tab.submit('Create')
    await tab.see('team=web')

    await tab.click('Edit')
    await tab.fill({ 'Keep events for': '7' })
    await tab.see('Keeps 7 days', 'No event is old enough')
    await tab.audit('edit')
    await tab.submit('Save')
    const { retention, tags } = (await stream.info()).policy
    deepStrictEqual([retention?.ageMs, tags], [7 * 86_400_000, { team: 'web' }])

    for (const [mode, preview, lows] of [
      ['Equal ranges', 'Replaces 1 segment with 2', [0, 0.5]],
      ['Split one', 'Replaces 1 segment with 2', [0, 0.25, 0.5]],
      ['Merge two', 'Replaces 2 segments with 1', [0, 0.5]],
    ] as const) {
      await tab.click('Scale')
      await tab.click(mode, 'radio')
      await tab.see(preview)
      if (mode === 'Split one') await tab.audit('scale')
      await tab.submit('Scale')
      const { epoch, segments } = (await stream.info()).topology
      deepStrictEqual(
        segments.map(({ range }) => range.low),
        lows,
      )
      await tab.page.getByRole('cell', { name: String(epoch), exact: true }).waitFor()
    }

    await stream.writeAll(range(0, 9))
    await stream.group('slow').create()
    await tab.click('Events', 'link')
    await tab.click('Write an event')
    await tab.audit('write')
    await tab.submit('Write')
    await tab.click('Truncate')
    await tab.click('All events', 'radio')
    await tab.see('Deletes 10 events', 'made/slow has not read 10')
    await tab.audit('truncate')
    equal((await stream.info()).events, 10)
    await tab.submit('Truncate')
    equal((await stream.info()).events, 0)

    await tab.go(`streams/${name}`)
    await tab.click('Protect')
    await tab.submit('Protect')
    await tab.see(/^Protected$/)
    await rejects(stream.delete(), { code: 'conflict' })
    await tab.click('Unprotect')
    await tab.submit('Unprotect')
    await tab.click('Seal')
    await tab.fill({ 'to confirm': name })
    await tab.submit('Seal')
    ok((await stream.info()).sealed)
    await tab.see(/^Sealed$/)
    await tab.audit('sealed')
    await tab.click('Delete')
    await tab.fill({ 'to confirm': name })
    await tab.audit('delete')
    await tab.submit('Delete')
    await rejects(stream.info(), { code: 'stream-not-found' })
    tab.expected = /status of 404/
    await tab.go(`streams/${name}`, 'Not found')
  },

  async 'groups and transactions: reset, delete and abort'({ tab, store, api }) {
    const stream = store.stream<number>('work/jobs', { key: null })
    await stream.writeAll(range(0, 25))
    const group = stream.group('runner')
    await group.create()
    await enter(tab, 'groups/reader/work/runner', 'Assignment')
    await tab.click('Reset')
    await tab.click('End', 'radio')
    await tab.page
      .getByRole('dialog')
      .getByText(/Skipped\s*25 events/)
      .waitFor()
    await tab.audit('reset')
    await tab.submit('Reset')
    equal((await group.lag()).events, 0)
    await tab.click('Delete')
    await tab.fill({ 'to confirm': 'runner' })
    await tab.submit('Delete')
    await rejects(api('GET', 'groups/work/runner'), /404/)

    const { id } = (await api('POST', 'streams/work/jobs/transactions', {})) as { id: string }
    await tab.go('streams/work/jobs/transactions', id)
    await tab.audit('transactions')
    await tab.click('Abort')
    equal(await tab.page.getByText(/prepared/i).count(), 0)
    const { high, low } = longsOfUuid(parseUuid(id))
    await contextOf(store).controller.pingTransaction({
      streamInfo: { scope: 'work', stream: 'jobs' },
      txnId: { highBits: high, lowBits: low },
      lease: 120_000n,
      prepare: true,
    })
    await tab.see(/^Prepared$/, 'does not write these events again')
    await tab.audit('abort-prepared')
    await tab.submit('Abort')
    await tab.see('No open transactions')
  },

  async 'groups: a stuck event is shown and skipped'({ tab, store }) {
    const stream = store.stream<string>('work/invoices', { key: null })
    await stream.writeAll(['first', HTML, 'last'])
    const seen: string[] = []
    const consuming = stream
      .group('printer')
      .consume(({ value }) => (value === HTML ? new Promise(() => undefined) : seen.push(value)), {
        until: 'tail',
      })
    await stream.group('printer').create()
    await enter(tab, 'groups/reader/work/printer', '127.0.0.1')
    await tab.see('Stuck')
    await tab.audit('stuck')
    await tab.click('Skip')
    await tab.audit('skip')
    await tab.submit('Skip')
    await consuming
    equal(seen.join(), 'first,last')
  },

  async 'topics: partitions, keys and headers'({ tab, api }) {
    const headers = { source: HTML }
    await api('POST', 'topics/shop/shipments/partitions/0/records', {
      key: 'parcel-1',
      value: { kg: 2 },
      headers,
    })
    await enter(tab, 'streams/shop/shipments', 'Kafka partitions')
    await tab.audit('topic')
    await tab.click('Events', 'link')
    await tab.see('parcel-1')
    await tab.page.getByText('"kg"').click()
    await tab.see(`source: ${HTML}`)
    await tab.audit('record')
    await tab.go('tables', 'shop/stock')
    await tab.audit('tables')
  },

  async 'keyboard: the skip link, search and the picture need no pointer'({ tab }) {
    const { keyboard } = tab.page
    await enter(tab, '', 'Busiest streams')
    await tab.page.evaluate('location.reload()')
    await tab.see('Busiest streams')
    await keyboard.press('Tab')
    await keyboard.press('Enter')
    equal(await tab.page.evaluate('document.activeElement.tagName'), 'MAIN')
    await keyboard.press('/')
    await tab.page.locator('input[type=search]:focus').waitFor()
    await keyboard.type('nothing')
    await tab.see('No stream matches')
    await tab.go('streams/shop/orders', 'Merge 4 into 3')
    await tab.page.getByRole('application').focus()
    await tab.see('0–0.3333', 'Made by a merge')
    await keyboard.press('ArrowLeft')
    await tab.see('0–0.25', 'Ended by a merge')
    await keyboard.press('ArrowDown')
    await tab.see('0.25–0.5')
    await tab.audit('inspector')
    await tab.click('Scale')
    await keyboard.press('Escape')
    await tab.page.locator('button:focus').getByText('Scale').waitFor()
  },

  async 'polling: a hidden tab sends no requests'({ tab }) {
    await enter(tab, 'streams/shop/orders', 'Merge 4 into 3')
    const setVisibility = (value: string): Promise<unknown> =>
      tab.page.evaluate(`Object.defineProperty(document, 'visibilityState', { value: '${value}', configurable: true })
        document.dispatchEvent(new Event('visibilitychange', { bubbles: true }))`)
    await setVisibility('hidden')
    await setTimeout(500)
    const requests: string[] = []
    tab.page.on('request', (request) => requests.push(request.url()))
    await setTimeout(4000)
    equal(requests.join(), '')
    await setVisibility('visible')
    while (requests.length === 0) await setTimeout(50)
  },

  async 'restart: a server that is away is shown as that, and the page recovers'({ tab, store, restart }) {
    tab.expected = /net::ERR_/
    await enter(tab, 'streams', 'shop/orders')
    await restart(async () => {
      await tab.see('The server has not answered', 'shop/orders')
      await tab.audit('away')
    })
    await store.stream('shop/after-restart', { key: null }).write(1)
    await tab.see('shop/after-restart')
    equal(await tab.page.getByRole('alert').count(), 0)
  },

  async 'cluster: a new one says how to begin, and shows its nodes and the loss of one'({ open, directory }) {
    const nodes = ['a', 'b', 'c'].map((name) => {
      const flags = {
        cluster: 'archive',
        archive: join(directory, 'bucket'),
        'node-name': `node-${name}`,
        'peer-port': 0,
        'http-port': 0,
      }
      const args = Object.entries(flags).map(([flag, value]) => `--${flag}=${value}`)
      return new ServerProcess({ data: join(directory, name), args })
    })
    try {
      await Promise.all(nodes.map(({ ready }) => ready))
      const tab = await open(nodes[0]!.http!)
      tab.expected = /status of 503/
      await tab.go('', 'No streams yet')
      await tab.audit('first-run')
      await tab.go('cluster', '3 of 3', 'The cluster is healthy', 'Bucket')
      await tab.audit('cluster')
      await nodes[2]!.child.kill()
      await tab.see(/^2 of [23]$/)
      await tab.audit('cluster-loss')
      await tab.go('', 'The node node-c has failed')
      tab.expected = /status of 503|net::ERR_/
      nodes[0]!.child.signal('SIGSTOP')
      await tab.see('The server has not answered')
      await tab.close()
    } finally {
      await Promise.all(nodes.map(({ child }) => child.kill()))
    }
  },
}
