/** `timeout` and `npm` forward a signal that the process has already received through its process group. */
const SAME_SIGNAL_MS = 200

/** The first SIGINT or SIGTERM aborts the returned signal, with its name as the reason. A later one is fatal. */
export function stopSignal(): AbortSignal {
  const stopping = new AbortController()
  for (const signal of ['SIGTERM', 'SIGINT'] as const) {
    const stop = (): void => {
      setTimeout(() => process.off(signal, stop), SAME_SIGNAL_MS).unref()
      stopping.abort(signal)
    }
    process.on(signal, stop)
  }
  return stopping.signal
}

/** Defers Ctrl-Z until `prepare` calls `suspend`, which returns after `fg`. Returns a function that unsubscribes. */
export function onSuspend(prepare: (suspend: () => void) => void): () => void {
  // Ctrl-Z can be pressed twice, and `fg` can arrive before `suspend` if the parent process has already stopped.
  let isDue = false
  const suspend = (): void => {
    if (isDue) process.kill(process.pid, 'SIGSTOP')
    isDue = false
  }
  const onStop = (): void => {
    isDue = true
    prepare(suspend)
  }
  const onContinue = (): void => void (isDue = false)
  process.on('SIGTSTP', onStop).on('SIGCONT', onContinue)
  return () => void process.off('SIGTSTP', onStop).off('SIGCONT', onContinue)
}
