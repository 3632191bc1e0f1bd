/** `timeout` and `npm` pass a signal on to a process that has got it as a member of their group already. */
const SAME_SIGNAL_MS = 200

/**
 * Returns a signal that the first SIGINT or SIGTERM aborts, with its name as the reason. A later one ends the process at once.
 */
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

/** After Ctrl-Z the process goes on until it calls `suspend`, which returns after `fg`. Returns what ends this. */
export function onSuspend(prepare: (suspend: () => void) => void): () => void {
  // Ctrl-Z may be pressed twice, and `fg` may come first, if what has started this process has stopped already.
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
