/** Installs and starts headless Chromium, which Playwright drives. */
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { findOnPath, librariesOf, needDebianTree } from '../../scripts/harness/programs.ts'
import { installCached } from '../../scripts/package/commands.ts'

const NAMES = ['chromium-headless-shell', 'chromium', 'chromium-browser', 'google-chrome']

/** The parts of Playwright's types that the tests use. */
export interface Browser {
  version(): string
  newPage(options?: {
    viewport?: Viewport
    deviceScaleFactor?: number
    httpCredentials?: { username: string; password: string }
  }): Promise<Page>
  /** Its pages share their connections, as the tabs of a window do. */
  newContext(): Promise<{ newPage(): Promise<Page>; close(): Promise<void> }>
  startTracing(page: Page, options: { categories: string[] }): Promise<void>
  stopTracing(): Promise<Buffer>
  close(): Promise<void>
}

export interface Viewport {
  readonly width: number
  readonly height: number
}

export interface Locator {
  getByRole(role: string, options?: { name?: string | RegExp; exact?: boolean }): Locator
  getByLabel(text: string, options?: { exact: boolean }): Locator
  getByText(text: string | RegExp): Locator
  locator(selector: string): Locator
  first(): Locator
  click(): Promise<void>
  hover(options: { position: { x: number; y: number } }): Promise<void>
  focus(): Promise<void>
  fill(text: string): Promise<void>
  inputValue(): Promise<string>
  selectOption(value: string): Promise<unknown>
  count(): Promise<number>
  allInnerTexts(): Promise<string[]>
  waitFor(options?: { state: 'detached' }): Promise<void>
}

export interface Page extends Pick<Locator, 'getByRole' | 'getByLabel' | 'getByText' | 'locator'> {
  readonly keyboard: { press(key: string): Promise<void>; type(text: string): Promise<void> }
  on(
    event: 'console',
    listener: (message: { type(): string; text(): string; location(): { url: string } }) => void,
  ): void
  on(event: 'pageerror', listener: (error: Error) => void): void
  on(event: 'request', listener: (request: { url(): string }) => void): void
  route(url: RegExp, handler: () => void, options: { times: number }): Promise<unknown>
  context(): { clearCookies(): Promise<void> }
  url(): string
  setDefaultTimeout(ms: number): void
  setViewportSize(size: Viewport): Promise<void>
  emulateMedia(options: { colorScheme: 'light' | 'dark' }): Promise<void>
  screenshot(options: { path: string; fullPage?: boolean }): Promise<unknown>
  addInitScript(source: string): Promise<unknown>
  evaluate<R>(expression: string): Promise<R>
  goto(url: string): Promise<unknown>
  close(): Promise<void>
  /** Runs the function's source text in the page, so it cannot use the variables around it. */
  evaluate<R, A>(code: (argument: A) => R | Promise<R>, argument?: A): Promise<R>
  waitForFunction(expression: string, argument: undefined, options: { timeout: number }): Promise<unknown>
}

interface Installation {
  readonly executablePath: string
  readonly env?: NodeJS.ProcessEnv
}

/** Uses a Chromium on the PATH, or else unpacks Debian's packages, which needs no root. */
export async function needChromium(): Promise<Installation & { readonly playwright: string }> {
  const playwright = installCached('playwright', { 'playwright-core': '1.65.1' }, ['--ignore-scripts'])
  const onPath = findOnPath(...NAMES)
  if (onPath !== undefined) return { playwright, executablePath: onPath }
  const home = await needDebianTree('chromium', [NAMES[0]!])
  return {
    playwright,
    executablePath: join(home, 'usr/lib/chromium/chromium-headless-shell'),
    env: { ...process.env, LD_LIBRARY_PATH: librariesOf(home) },
  }
}

export async function launchChromium(args: readonly string[] = []): Promise<Browser> {
  const { playwright, ...installation } = await needChromium()
  const { chromium } = createRequire(join(playwright, 'package.json'))('playwright-core') as {
    chromium: { launch(options: Installation & { args: readonly string[] }): Promise<Browser> }
  }
  return chromium.launch({ ...installation, args })
}
