/** Installs and starts headless Chromium, which Playwright drives. */
import { existsSync, mkdirSync, readdirSync, renameSync, rmSync } from 'node:fs'
import { createRequire } from 'node:module'
import { delimiter, join } from 'node:path'
import { installCached, run } from '../../scripts/package/commands.ts'
import { aptOptions } from '../programs.ts'

const NAMES = ['chromium-headless-shell', 'chromium', 'chromium-browser', 'google-chrome']
/** Git ignores every directory named `target`. */
const UNPACKED = join(import.meta.dirname, 'target/chromium')

/** The parts of Playwright's types that the tests use. */
export interface Browser {
  version(): string
  newPage(options?: { viewport?: Viewport; deviceScaleFactor?: number }): Promise<Page>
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
  selectOption(value: string): Promise<unknown>
  count(): Promise<number>
  allInnerTexts(): Promise<string[]>
  waitFor(options?: { state: 'detached' }): Promise<void>
}

export interface Page extends Pick<Locator, 'getByRole' | 'getByLabel' | 'getByText' | 'locator'> {
  readonly keyboard: { press(key: string): Promise<void>; type(text: string): Promise<void> }
  on(event: 'console', listener: (message: { type(): string; text(): string }) => void): void
  on(event: 'pageerror', listener: (error: Error) => void): void
  on(event: 'request', listener: (request: { url(): string }) => void): void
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
export function needChromium(): Installation & { readonly playwright: string } {
  const playwright = installCached('playwright', { 'playwright-core': '1.65.1' }, ['--ignore-scripts'])
  const directories = (process.env['PATH'] ?? '').split(delimiter)
  const onPath = NAMES.flatMap((name) => directories.map((directory) => join(directory, name))).find(
    existsSync,
  )
  if (onPath !== undefined) return { playwright, executablePath: onPath }
  if (!existsSync(UNPACKED)) unpack()
  const libraries = ['usr/lib', 'lib'].flatMap((parent) =>
    ['x86_64-linux-gnu', 'aarch64-linux-gnu'].flatMap((platform) =>
      ['', 'pulseaudio'].map((child) => join(UNPACKED, parent, platform, child)),
    ),
  )
  return {
    playwright,
    executablePath: join(UNPACKED, 'usr/lib/chromium/chromium-headless-shell'),
    env: { ...process.env, LD_LIBRARY_PATH: libraries.join(delimiter) },
  }
}

export function launchChromium(): Promise<Browser> {
  const { playwright, ...installation } = needChromium()
  const { chromium } = createRequire(join(playwright, 'package.json'))('playwright-core') as {
    chromium: { launch(options: Installation): Promise<Browser> }
  }
  return chromium.launch(installation)
}

function unpack(): void {
  const cwd = `${UNPACKED}.partial`
  rmSync(cwd, { recursive: true, force: true })
  mkdirSync(cwd, { recursive: true })
  console.log('installing Chromium with apt-get')
  try {
    const options = aptOptions()
    // A simulated installation lists the libraries that this system lacks.
    const plan = run('apt-get', [...options, 'install', '--simulate', '--no-install-recommends', NAMES[0]!], {
      cwd,
    })
    run('apt-get', [...options, 'download', ...(plan.match(/(?<=^Inst )\S+/gm) ?? [])], { cwd })
  } catch (cause) {
    throw new Error('Cannot install Chromium with apt-get. Put it on the PATH', {
      cause,
    })
  }
  for (const archive of readdirSync(cwd)) {
    run('dpkg', ['--extract', archive, '.'], { cwd })
    rmSync(join(cwd, archive))
  }
  renameSync(cwd, UNPACKED)
}
