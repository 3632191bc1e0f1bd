import { deepStrictEqual, throws } from 'node:assert/strict'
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

test('package: the build fails for syntax that it cannot convert to CommonJS', () => {
  for (const code of ['export * from "./a.js"', 'export default 1', 'export const a = 1', 'import.meta.url'])
    throws(() => toCommonJs('chunk.js', code), /Cannot convert to CommonJS, in chunk\.js/)
})
