/**
 * Preloaded into each test process. `node:test` follows every promise with an async hook, only to attribute unhandled
 * errors to a test. Simulations create millions of promises, and take up to twice as long with that hook.
 */
import hooks from 'node:async_hooks'

const { createHook } = hooks
hooks.createHook = (callbacks) => createHook({ ...callbacks, trackPromises: false })

// `node:test` can no longer abort the test that caused such an error, and that test might wait forever.
for (const event of ['uncaughtException', 'unhandledRejection'])
  process.on(event, (error: unknown) => {
    console.error(`${event}:`, error)
    process.exit(1)
  })
