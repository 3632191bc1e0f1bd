/** A browser tab with the console, which notes everything that must never happen in it. */
import { deepStrictEqual } from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { installCached } from '../../scripts/package/commands.ts'
import type { Browser, Locator, Page, Viewport } from '../web/chromium.ts'

const DESKTOP: Viewport = { width: 1280, height: 800 }
const PHONE: Viewport = { width: 390, height: 800 }
/** On a phone, one line may come before the content. */
const PHONE_TOP_MAX = 60
const AXE = readFileSync(
  join(installCached('axe', { 'axe-core': '4.14.1' }), 'node_modules/axe-core/axe.min.js'),
  'utf8',
)
const VIOLATIONS = `axe.run({ resultTypes: ['violations'] }).then(({ violations }) =>
  violations.flatMap(({ id, nodes }) => nodes.map(({ html, failureSummary }) => [id, html, failureSummary].join(' '))))`

export class Tab {
  readonly page: Page
  /** Chromium logs each failed request as an error. A case sets this to those that it provokes. */
  expected: RegExp | undefined
  readonly #url: string
  readonly #pictures: string | undefined
  readonly #faults: string[] = []

  /** With `pictures`, each audit saves its three views in that directory. */
  constructor(page: Page, url: string, pictures?: string) {
    this.page = page
    this.#url = url
    this.#pictures = pictures
    page.setDefaultTimeout(30_000)
    page.on('pageerror', (error) => this.#faults.push(`exception: ${error.stack}`))
    // Violations of the Content-Security-Policy are among these.
    page.on('console', (message) => {
      if (message.type() === 'error' && this.expected?.test(message.text()) !== true)
        this.#faults.push(`error: ${message.text()}`)
    })
    page.on('request', (request) => {
      if (new URL(request.url()).origin !== url) this.#faults.push(`another host: ${request.url()}`)
    })
  }

  static async open(browser: Browser, url: string, pictures?: string): Promise<Tab> {
    return new Tab(await browser.newPage({ viewport: DESKTOP }), url, pictures)
  }

  /** Goes to a route, and waits for the texts. */
  async go(route: string, ...texts: (string | RegExp)[]): Promise<void> {
    await this.page.goto(`${this.#url}/#/${route}`)
    await this.see(...texts)
  }

  async see(...texts: (string | RegExp)[]): Promise<void> {
    for (const text of texts) await this.page.getByText(text).first().waitFor()
  }

  /** An open dialog makes the rest of the page inert. */
  async #front(): Promise<Locator | Page> {
    const dialog = this.page.getByRole('dialog')
    return (await dialog.count()) > 0 ? dialog : this.page
  }

  async click(name: string, role = 'button'): Promise<void> {
    await (await this.#front()).getByRole(role, { name, exact: true }).first().click()
  }

  /** By the start of each field's label. */
  async fill(values: Readonly<Record<string, string>>): Promise<void> {
    for (const [label, text] of Object.entries(values))
      await (await this.#front()).getByLabel(label).first().fill(text)
  }

  /** Runs the action of the open dialog, and waits until it has succeeded. */
  async submit(action: string): Promise<void> {
    await this.click(action)
    await this.page.getByRole('dialog').waitFor({ state: 'detached' })
  }

  async logIn(user: string, password = 'secret'): Promise<void> {
    await this.fill({ User: user, Password: password })
    await this.click('Log in')
  }

  /** Runs axe-core in both themes, and checks that the page fits a phone. */
  async audit(name: string): Promise<void> {
    const { page } = this
    await page.locator('.loading').first().waitFor({ state: 'detached' })
    if (await page.evaluate<boolean>(`!('axe' in window)`)) await page.evaluate(AXE)
    for (const colorScheme of ['dark', 'light'] as const) {
      await this.useTheme(colorScheme)
      for (const violation of await page.evaluate<string[]>(VIOLATIONS))
        this.#faults.push(`${name}, ${colorScheme}: ${violation}`)
      await this.save(`${name}-${colorScheme}`)
    }
    await page.setViewportSize(PHONE)
    await page.evaluate(
      'new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve)))',
    )
    const width = await page.evaluate<number>('document.documentElement.scrollWidth')
    if (width > PHONE.width) this.#faults.push(`${name} is ${width} px wide on a phone`)
    const top = await page.evaluate<number>(`document.querySelector('main').offsetTop`)
    if (top > PHONE_TOP_MAX) this.#faults.push(`${name} begins ${top} px down on a phone`)
    await this.save(`${name}-phone`)
    await page.setViewportSize(DESKTOP)
  }

  async useTheme(colorScheme: 'light' | 'dark'): Promise<void> {
    await this.page.emulateMedia({ colorScheme })
    await this.page.locator(`html[data-theme=${colorScheme}]`).waitFor()
  }

  async save(name: string): Promise<void> {
    if (this.#pictures !== undefined)
      await this.page.screenshot({ path: join(this.#pictures, `${name}.png`), fullPage: true })
  }

  /** Throws if anything has gone wrong. */
  async close(): Promise<void> {
    await this.page.close()
    deepStrictEqual(this.#faults, [])
  }
}
