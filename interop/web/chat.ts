/** Uses examples/chat from two tabs. */
import { deepStrictEqual } from 'node:assert/strict'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { freePorts } from '../server.ts'
import type { Page } from './chromium.ts'

const LOG = `document.querySelector('pre').textContent`
const LOSE_RESPONSES = `{
  const send = fetch
  window.fetch = (...args) => send(...args).then(() => Promise.reject(new Error('lost')))
}; undefined`

async function startChat(cwd: string, port: number): Promise<Child> {
  const args = [join(import.meta.dirname, '../../examples/run.ts'), 'chat']
  return new Promise((resolve, reject) => {
    const child: Child = new Child({
      name: 'chat',
      command: process.execPath,
      args,
      cwd,
      env: { PORT: String(port) },
      onLine: () => resolve(child),
    })
    void child.ended.then(() => reject(child.failure('ended before it listened')))
  })
}

async function say(page: Page, text: string): Promise<void> {
  await page.getByLabel('Message').fill(text)
  await page.keyboard.press('Enter')
}

async function expectLog(page: Page, lines: readonly string[]): Promise<void> {
  const expected = lines.join('\n')
  await page
    .waitForFunction(`${LOG} === ${JSON.stringify(expected)}`, undefined, { timeout: 60_000 })
    .catch(async () => deepStrictEqual(await page.evaluate(LOG), expected))
}

export async function checkChat(directory: string, ada: Page, bob: Page): Promise<void> {
  const [port] = await freePorts(1)
  const url = `http://127.0.0.1:${port}/`
  await using first = await startChat(directory, port!)
  for (const page of [ada, bob]) await page.goto(url)
  await say(ada, '<b>é</b>')
  for (const page of [ada, bob]) await expectLog(page, ['<b>é</b>'])

  // Bob is away, and Ada reloads without knowing that her message was stored.
  await bob.goto('about:blank')
  await ada.evaluate(LOSE_RESPONSES)
  await say(ada, 'two')
  await expectLog(ada, ['<b>é</b>', 'two', 'Sending…'])
  for (const page of [ada, bob]) await page.goto(url)
  for (const page of [ada, bob]) await expectLog(page, ['<b>é</b>', 'two'])

  process.kill(first.pid, 'SIGKILL')
  await first.ended
  await say(bob, 'three')
  await say(bob, 'four')
  await using second = await startChat(directory, port!)
  for (const page of [ada, bob]) await expectLog(page, ['<b>é</b>', 'two', 'three', 'four'])

  // Both pages hold positions that the new store does not have.
  process.kill(second.pid, 'SIGKILL')
  await second.ended
  rmSync(join(directory, 'example-data'), { recursive: true })
  await using _third = await startChat(directory, port!)
  await say(ada, 'again')
  for (const page of [ada, bob]) await expectLog(page, ['again'])
}
