/**
 * Returns a signal that the first SIGINT or SIGTERM aborts, with its name as the reason. A second one ends the process at once.
 */
export function stopSignal(): AbortSignal {
  const stopping = new AbortController()
  for (const signal of ['SIGTERM', 'SIGINT'] as const) process.once(signal, () => stopping.abort(signal))
  return stopping.signal
}

/** After Ctrl-Z the process goes on until it calls `suspend`, which returns after `fg`. Returns what ends this. */
export function onSuspend(prepare: (suspend: () => void) => void): () => void {
  const listener = (): void => prepare(() => void process.kill(process.pid, 'SIGSTOP'))
  process.on('SIGTSTP', listener)
  return () => void process.off('SIGTSTP', listener)
}
