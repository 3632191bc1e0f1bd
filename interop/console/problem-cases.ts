/** The cases of what holds up streams and groups. Each problem needs a minute to appear, so they share that wait. */
import { deepStrictEqual } from 'node:assert/strict'
import { setTimeout } from 'node:timers/promises'
import { countSealed } from '../../src/test-support/harness/windows.ts'
import type { Scene } from './cases.ts'

const HOT_KEY = '<b>crawler</b>'

export const PROBLEMS: Readonly<Record<string, (scene: Scene) => Promise<void>>> = {
  async 'problems: a hot key and a stuck handler are named, and each scale has its reason'({ tab, store }) {
    const views = store.stream<string>('web/views', { key: (user) => user })
    await views.create({ scaling: { segments: 1 } })
    await views.scale(2)
    await views.update({ scaling: { eventsPerSecond: 50, segmentsMin: 3 } })
    const mails = store.stream<string>('web/mails', { key: null })
    await mails.write('bounces')
    const sending = mails.group('sending')
    const consuming = sending.consume(() => new Promise(() => undefined), { until: 'tail' })
    const ended = new AbortController()
    const load = (async () => {
      for (let nth = 0; !ended.signal.aborted; nth++) {
        await views.writeAll([`user-${nth}`, ...Array.from({ length: 40 }, () => HOT_KEY)])
        await setTimeout(200)
      }
    })()
    const stopLoad = (): Promise<void> => {
      ended.abort()
      return load
    }
    await using _ = { [Symbol.asyncDispose]: stopLoad }
    while ((await views.info()).problems.length === 0 || (await sending.lag()).problems.length === 0)
      await setTimeout(1000)

    await tab.go('')
    await tab.logIn('ada')
    await tab.see(`has the hot key "${HOT_KEY}"`, 'has spent over a minute on one event')
    await tab.audit('problems')
    await tab.click('Open the stream', 'link')
    await tab.see('Scaled on request.', 'New policy: at least 3 segments instead of 2')
    await tab.page.locator('.hot-key').waitFor()
    deepStrictEqual(await tab.page.locator('.hot-key').allInnerTexts(), [`Hot key ${HOT_KEY}`])
    await tab.audit('hot-key')
    await tab.go('groups/reader/web/sending', 'millrace group skip web/sending')
    await tab.audit('handler-stuck')

    await sending.skip(/'(.*)'/.exec((await sending.lag()).problems[0]!)![1]!)
    await consuming
    await tab.page.getByText('has spent over a minute').waitFor({ state: 'detached' })
    await stopLoad()
    await sending.delete()
    for (const stream of [views, mails]) await stream.delete()
  },

  async 'watermark: a group of windows() shows it, and a reset warns of the open windows'({
    tab,
    store,
    api,
  }) {
    await countSealed(store)
    await tab.go('')
    await tab.logIn('ada')
    await tab.go(
      'groups/reader/iot/count',
      'Watermark',
      'Mar 2020',
      'no worker is running',
      'events: 2 future',
    )
    await tab.audit('watermark')
    await tab.click('Reset')
    await tab.see('Open windows', 'Discarded')
    await tab.audit('reset-windows')
    await tab.click('Cancel')
    await tab.go('groups', 'iot/count')
    await store.stream('iot/readings').group('count').delete()
    for (const name of ['readings', 'totals', 'uncounted']) await store.stream(`iot/${name}`).delete()
    for (const path of ['tables/iot/windows', 'scopes/iot']) await api('DELETE', path)
  },
}
