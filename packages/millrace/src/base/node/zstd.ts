/**
 * Runs zstd in one worker thread. The asynchronous calls of node:zlib set up a stream for each block, which takes the event
 * loop more than half as long as the compression itself. They would also queue in the thread pool ahead of the log's fsyncs.
 */
import { Worker } from 'node:worker_threads'
import { blockingZstd, type Zstd, ZSTD_OPTIONS } from '../zstd.ts'

/** As text, it needs no file of its own in an application's bundle. Each output overwrites its input. */
const SOURCE = `
const { parentPort } = process.getBuiltinModule('node:worker_threads')
const { zstdCompressSync, zstdDecompressSync } = process.getBuiltinModule('node:zlib')
parentPort.on('message', ({ action, options, memory, slots }) => {
  const convert = action === 'compress' ? zstdCompressSync : zstdDecompressSync
  const bytes = Buffer.from(memory)
  const lengths = slots.map(({ at, length, outputBytesMax }) => {
    try {
      const input = bytes.subarray(at, at + length)
      return convert(input, { ...options, maxOutputLength: outputBytesMax }).copy(bytes, at)
    } catch {
      return undefined
    }
  })
  parentPort.postMessage({ memory, lengths }, [memory])
})`

const SPARES_MAX = 4
/** The worker keeps nothing. With V8's default limits, its garbage takes up to 100 MiB, which a quiet server reaches only after hours. */
const HEAP_LIMITS = { maxYoungGenerationSizeMb: 1, maxOldGenerationSizeMb: 32 }

interface Reply {
  readonly memory: ArrayBuffer
  readonly lengths: readonly (number | undefined)[]
}

let worker: Worker | undefined
let hasFailed = false
/** The memory of earlier batches. New memory for each would cause a full garbage collection for almost every chunk. */
const spares: ArrayBuffer[] = []
/** The worker replies in order. */
const waiting: { resolve(reply: Reply): void; reject(error: unknown): void }[] = []

function start(): Worker {
  const started = new Worker(SOURCE, {
    eval: true,
    execArgv: [],
    env: {},
    name: 'zstd',
    resourceLimits: HEAP_LIMITS,
  })
  started.on('message', (reply: Reply) => {
    waiting.shift()?.resolve(reply)
    if (waiting.length === 0) started.unref()
  })
  started.on('error', (error) => waiting.splice(0).forEach(({ reject }) => reject(error)))
  return started
}

const inWorker: Zstd = async ({ action, blocks }) => {
  let end = 0
  const slots = blocks.map(({ input: { length }, outputBytesMax }) => {
    const at = end
    end += Math.max(length, outputBytesMax)
    return { at, length, outputBytesMax }
  })
  const spare = action === 'compress' ? spares.pop() : undefined
  const bytes =
    spare !== undefined && spare.byteLength >= end ? Buffer.from(spare) : Buffer.allocUnsafeSlow(end)
  blocks.forEach(({ input }, nth) => input.copy(bytes, slots[nth]!.at))
  worker ??= start()
  worker.postMessage({ action, options: ZSTD_OPTIONS[action], memory: bytes.buffer, slots }, [bytes.buffer])
  worker.ref()
  const { memory, lengths } = await new Promise<Reply>((resolve, reject) => waiting.push({ resolve, reject }))
  const outputs = lengths.map((length, nth) =>
    length === undefined ? undefined : Buffer.from(memory, slots[nth]!.at, length),
  )
  if (action === 'decompress') return outputs
  if (spares.length < SPARES_MAX) spares.push(memory)
  return blocks.map(({ input }, nth) => outputs[nth] && input.subarray(0, outputs[nth].copy(input)))
}

/** Falls back to the calling thread if the process may not start another, so that its history stays readable. */
export const nodeZstd: Zstd = async (batch) => {
  try {
    if (!hasFailed && batch.blocks.length > 0) return await inWorker(batch)
  } catch (error) {
    if (!hasFailed)
      process.emitWarning(`Millrace compresses on the event loop, because its worker thread failed: ${error}`)
    hasFailed = true
  }
  return blockingZstd(batch)
}
