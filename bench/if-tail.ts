/** Counts the conflicts between unrelated keys. See "Conditional writes" in README.md. */
import { parseArgs } from 'node:util'
import { isMillraceError, open } from 'millrace'
import { temporaryDirectory } from './servers/directories.ts'

const WRITERS = 20
const KINDS = { stream: { metadata: true, scaling: { segments: 1 } }, topic: { partitions: 1 } }

const { values } = parseArgs({ options: { writes: { type: 'string', default: '200' } } })
const writes = Number(values.writes)
using temporary = temporaryDirectory('if-tail')
await using store = await open(temporary.path)

for (const [kind, create] of Object.entries(KINDS))
  for (const load of ['quiet', 'busy']) {
    const stream = store.stream<string>(`bench/${load}-${kind}`)
    await stream.create(create)
    const state = { conflicts: 0, isDone: false }
    const write = async (key: string): Promise<void> => {
      for (let nth = 0; nth < writes; nth++)
        await stream
          .write('x'.repeat(100), { key, ifTail: await stream.cut('tail') })
          .catch((error: unknown) => {
            if (!isMillraceError(error) || error.code !== 'conflict') throw error
            state.conflicts++
          })
    }
    const others = Array.from({ length: load === 'busy' ? 100 : 0 }, async () => {
      while (!state.isDone) await stream.write('x'.repeat(100), { key: 'other' })
    })
    const began = performance.now()
    await Promise.all(Array.from({ length: WRITERS }, (_, nth) => write(`account-${nth}`)))
    const rate = (1000 * WRITERS * writes) / (performance.now() - began)
    state.isDone = true
    await Promise.all(others)
    console.log(
      `${load} ${kind}: ${state.conflicts} conflicts in ${WRITERS * writes} writes, ${rate.toFixed(0)} writes/s`,
    )
    if (state.conflicts > 0) process.exitCode = 1
  }
