/**
 * `node bench/clients/open-once.js MODULE DIRECTORY`: imports the module, opens a store, writes a value and reads it. Reports the CPU time of all
 * threads, and the time without the import. It is JavaScript, because Node's support for TypeScript compiles in the background.
 */
const [module, directory] = process.argv.slice(2)
const before = process.cpuUsage()
const millrace = await import(module)
const began = performance.now()
const store = await millrace.open(directory)
const stream = store.stream('bench/first', { key: null })
await stream.write({ n: 1 })
let read = 0
for await (const { value } of stream.read()) {
  read = value.n
  break
}
const tookMs = performance.now() - began
const { user, system } = process.cpuUsage(before)
if (read !== 1) throw new Error('What was read is not what was written')
await store.close()
process.stdout.write(`${JSON.stringify({ event: 'read', tookMs, cpuMs: (user + system) / 1000 })}\n`)
