/** `node interop/recipes/nextjs.ts [PATTERN...]`: builds examples/nextjs, and uses it in Chromium through reloads and crashes. */
import { deepStrictEqual, equal, ok } from 'node:assert/strict'
import { appendFileSync, existsSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { nameFor, open } from 'millrace'
import { Child, endOnSignals } from '../../scripts/harness/child.ts'
import { eventually, until } from '../../scripts/harness/wait.ts'
import { freePorts, ServerProcess } from '../server.ts'
import { casesOf, choose, runSuite } from '../suite.ts'
import { launchChromium, type Page } from '../web/chromium.ts'
import { installRecipe } from './install.ts'

/** Not a valid name of a stream. */
const CHAT = 'ada@example.com/é 1'
const INTERRUPTED = 'The answer was interrupted. Ask again.'
const NEXT = 'node_modules/next/dist/bin/next'
const ENV = { NEXT_TELEMETRY_DISABLED: '1', MILLRACE_SERVER: '' }

/** One process of the application. */
class Replica implements AsyncDisposable {
  child!: Child
  #port = 0
  readonly #lines: string[] = []

  /** Keeps the port of an earlier start. */
  async start({ command = 'start', server = '' } = {}): Promise<this> {
    this.#port ||= (await freePorts(1))[0]!
    this.child = new Child({
      name: `next ${command}`,
      command: process.execPath,
      args: [NEXT, command, '--hostname', '127.0.0.1', '--port', String(this.#port)],
      cwd: folder,
      env: { ...ENV, MILLRACE_SERVER: server },
      onLine: (line) => this.#lines.push(line),
      onErrorLine: (line) => console.log(`     ${line}`),
    })
    await this.child.untilReady(
      () =>
        fetch(this.api).then(
          ({ status }) => status === 400,
          () => false,
        ),
      300_000,
    )
    return this
  }

  get page(): string {
    return `http://127.0.0.1:${this.#port}/?chat=${encodeURIComponent(CHAT)}`
  }

  get api(): string {
    return `http://127.0.0.1:${this.#port}/api/chat`
  }

  /** How often it has printed the text. */
  count(text: string): number {
    return this.#lines.filter((line) => line.includes(text)).length
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.child.stop()
  }
}

function answer(length: number, message = 1): string {
  return `Answer to message ${message}: ${Array.from({ length }, (_, n) => n + 1).join(' ')}`
}

async function ask(page: Page, text: string): Promise<void> {
  await page.getByLabel('Question').fill(text)
  await page.getByRole('button', { name: 'Ask' }).click()
}

async function messagesOn(page: Page): Promise<string[]> {
  return (await page.locator('article').allInnerTexts()).filter((text) => text !== '')
}

/** Waits until the first answer has grown, which shows that the page follows it before its end. */
async function untilGrowing(page: Page): Promise<void> {
  const length = async (): Promise<number> => (await messagesOn(page))[1]?.length ?? 0
  const before = await length()
  await until('the answer grows', async () => (await length()) > before + 30)
}

function untilStatus(page: Page, status: string): Promise<void> {
  return eventually(async () =>
    deepStrictEqual(await page.locator('main [role=status]').allInnerTexts(), [status]),
  )
}

/** Waits until the page shows exactly this, and accepts the next question. */
async function expectChat(page: Page, messages: readonly string[], status = ''): Promise<void> {
  await untilStatus(page, status)
  await eventually(async () => {
    deepStrictEqual(await messagesOn(page), messages)
    equal(await page.locator('main button:enabled').count(), 1)
  })
  await untilStatus(page, status)
}

const CASES: Readonly<Record<string, (page: Page) => Promise<void>>> = {
  async 'an answer resumes after each reload, with one call of the model and one store'(page) {
    await using app = await new Replica().start()
    await page.goto(app.page)
    await ask(page, 'Count to 200')
    for (let reloads = 0; reloads < 3; reloads++) {
      await untilGrowing(page)
      await page.goto(app.page)
    }
    await expectChat(page, ['Count to 200', answer(200)])
    await ask(page, 'Now to 3')
    const all = ['Count to 200', answer(200), 'Now to 3', answer(3, 3)]
    await expectChat(page, all)
    await page.goto(app.page)
    await expectChat(page, all)
    deepStrictEqual([app.count('Calling the model'), app.count('Opening the store')], [2, 1])
  },

  async 'a question that reaches two replicas is answered once, in a stream that expires'(page) {
    await using first = await new Replica().start()
    await using second = await new Replica().start()
    const body = JSON.stringify({
      chat: CHAT,
      question: { id: 'q', role: 'user', parts: [{ type: 'text', text: '5' }] },
    })
    const [one, other] = await Promise.all(
      [first, second].map(async ({ api }) => (await fetch(api, { method: 'POST', body })).text()),
    )
    equal(one, other)
    equal(first.count('Calling the model') + second.count('Calling the model'), 1)
    // A page that was rendered just before the answer's end still gets the rest.
    equal(await (await fetch(`${second.api}?chat=${encodeURIComponent(CHAT)}&question=q`)).text(), one)
    await page.goto(second.page)
    await expectChat(page, ['5', answer(5)])

    await page.goto(`${second.page}-unused`)
    await expectChat(page, [])
    await using store = await open(data)
    const name = `chats/${nameFor(CHAT)}`
    deepStrictEqual(await Array.fromAsync(store.streams({ prefix: 'chats/' }), (stream) => stream.name), [
      name,
    ])
    equal((await store.stream(name).info()).policy.expireAfterMs, 30 * 86_400_000)
  },

  async "an answer survives kill -9 of another replica, which owns the store's directory and serves the page"(
    page,
  ) {
    await using owner = await new Replica().start()
    await page.goto(owner.page)
    await using writer = await new Replica().start()
    await page.goto(writer.page)
    await ask(page, '200')
    await untilGrowing(page)
    await page.goto(owner.page)
    await untilGrowing(page)
    await owner.child.kill()
    await untilStatus(page, 'Reconnecting…')
    await owner.start()
    await expectChat(page, ['200', answer(200)])
  },

  async 'after kill -9 of its writer, an answer keeps its text and ends with an error'(page) {
    await using app = await new Replica().start()
    await page.goto(app.page)
    await ask(page, '999')
    await untilGrowing(page)
    await app.child.kill()
    await untilStatus(page, 'Reconnecting…')
    const [, shown = ''] = await messagesOn(page)
    await app.start()
    await untilStatus(page, INTERRUPTED)
    const [, kept = ''] = await messagesOn(page)
    ok(kept.startsWith(shown) && answer(999).startsWith(kept), kept)
    await page.goto(app.page)
    await expectChat(page, ['999', kept], INTERRUPTED)
    await ask(page, '2')
    await expectChat(page, ['999', kept, '2', answer(2, 3)])
  },

  async 'SIGTERM lets an answer finish while no page is open'(page) {
    await using app = await new Replica().start()
    await page.goto(app.page)
    await ask(page, '80')
    await untilGrowing(page)
    await page.goto('about:blank')
    ok((await app.child.stop()) !== 'SIGKILL')
    await app.start()
    await page.goto(app.page)
    await expectChat(page, ['80', answer(80)])
  },

  async 'a slow model is no error, but a failing model and a lost question are'(page) {
    await using app = await new Replica().start()
    await page.goto(app.page)
    await ask(page, 'think 2')
    await expectChat(page, ['think 2', answer(2)])
    await ask(page, 'fail')
    await expectChat(page, ['think 2', answer(2), 'fail'], 'An error occurred.')
    await app.child.kill()
    await ask(page, 'lost')
    await untilStatus(page, 'Reconnecting…')
    await app.start()
    await untilStatus(page, 'The question did not arrive. Ask again.')
  },

  async "with connect(), an answer moves between replicas, and survives kill -9 of Millrace's server"(page) {
    await using millrace = new ServerProcess({ data: join(data, 'server') })
    const server = await millrace.ready
    await using first = await new Replica().start({ server })
    await using second = await new Replica().start({ server })
    await page.goto(first.page)
    await ask(page, '200')
    await untilGrowing(page)
    await page.goto(second.page)
    await untilGrowing(page)
    await millrace.restart()
    await expectChat(page, ['200', answer(200)])
    deepStrictEqual(readdirSync(data), ['server'])
  },

  async 'next dev keeps its store and the answer through a hot reload'(page) {
    await using app = await new Replica().start({ command: 'dev' })
    await page.goto(app.page)
    await ask(page, '200')
    await untilGrowing(page)
    appendFileSync(join(folder, 'lib/store.ts'), "console.info('Edited')\n")
    await until('the edited module runs', async () => {
      await (await fetch(app.page)).text()
      return app.count('Edited') > 0
    })
    await page.goto(app.page)
    await expectChat(page, ['200', answer(200)])
    deepStrictEqual([app.count('Calling the model'), app.count('Opening the store')], [1, 1])
  },
}

const cases = choose(
  casesOf(CASES, async (play) => {
    const page = await browser.newPage()
    const errors: Error[] = []
    page.on('pageerror', (error) => errors.push(error))
    page.setDefaultTimeout(180_000)
    try {
      await play(page)
      deepStrictEqual(errors, [])
    } finally {
      await page.close()
      rmSync(data, { recursive: true, force: true })
    }
  }),
)

endOnSignals()
const folder = await installRecipe('nextjs')
const data = join(folder, 'example-data')
// The build also checks the types.
const build = { command: process.execPath, args: [NEXT, 'build'], cwd: folder, env: ENV }
await new Child({ name: 'next build', ...build, onErrorLine: console.log }).finish(900_000)
ok(!existsSync(data), 'next build has opened the store')
const browser = await launchChromium()
await runSuite(cases)
await browser.close()
