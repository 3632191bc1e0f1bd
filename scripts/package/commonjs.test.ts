import { deepStrictEqual, rejects, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { compileFunction } from 'node:vm'
import { toCommonJs } from './commonjs.ts'

test('package: a chunk keeps its meaning as CommonJS, and requires no module of Node', async () => {
  const code = `import { sep as separator } from 'node:path'; import whole, { part } from './library.js'; import './effect.js'
    const text = 'ü 😀 import("./text.js")', later = () => import(\`./later.js\`)
    const values = [separator, whole.part, part, text, import.meta.dirname]; export { values as all, later }`
  const required: string[] = []
  const exported = {} as { all: unknown; later(): Promise<unknown> }
  compileFunction(toCommonJs('chunk.js', code), ['exports', 'require', 'module'])(
    exported,
    (specifier: string) => ({ part: required.push(specifier) > 0 }),
    { path: '/folder' },
  )
  deepStrictEqual(exported.all, ['/', true, true, 'ü 😀 import("./text.js")', '/folder'])
  const later = exported.later()
  deepStrictEqual([...new Set(required)], ['./library.js', './effect.js'])
  deepStrictEqual([await later, required.at(-1)], [{ part: true }, './later.js'])
})

/** Runs a chunk that imports another on demand. */
function lazyChunk(require: (specifier: string) => unknown, jest?: object): { later(): Promise<unknown> } {
  const code = toCommonJs('chunk.js', `const later = () => import('./later-1a2b3c.js'); export { later }`)
  const exported = {} as { later(): Promise<unknown> }
  compileFunction(code, ['exports', 'require', 'jest'])(exported, require, jest)
  return exported
}

test('package: under Jest, a chunk is required at once, and never again', async () => {
  let copies = 0
  const chunk = lazyChunk(() => ++copies, {})
  await Promise.resolve()
  deepStrictEqual([copies, await chunk.later(), copies], [1, 1, 1])
})

test('package: the error for a chunk that is gone says to restart', async () => {
  const chunk = lazyChunk((specifier) => {
    throw Object.assign(new Error(`Cannot find module '${specifier}'`), { code: 'MODULE_NOT_FOUND' })
  })
  await rejects(chunk.later(), /has changed on disk, and later-1a2b3c\.js is gone\. Restart/)
})

test('package: the build fails for syntax that it cannot convert to CommonJS', () => {
  for (const code of ['export * from "./a.js"', 'export default 1', 'export const a = 1', 'import.meta.url'])
    throws(() => toCommonJs('chunk.js', code), /Cannot convert to CommonJS, in chunk\.js/)
})
