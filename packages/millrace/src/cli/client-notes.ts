/** Shows the client's diagnostics as notes while a command runs. */
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { Diagnostic } from '../client/diagnostics.ts'
import { showCount } from './show.ts'
import type { Terminal } from './terminal.ts'

/** When a server stops, several connections break at once; they cause only one note. */
const QUIET_MS = 5000

export async function withClientNotes<T>(terminal: Terminal, run: () => Promise<T>): Promise<T> {
  let lostMs = Number.NEGATIVE_INFINITY
  const onMessage = (message: unknown): void => {
    const diagnostic = message as Diagnostic
    if (diagnostic.kind === 'events-missed') {
      const { segment, from, to, error } = diagnostic
      const missed =
        to === undefined ? `Any events from byte ${from} on` : `${showCount(to - from, 'byte')} of events`
      const reason =
        error === undefined ? 'were truncated before they could be read' : 'are damaged and were skipped'
      terminal.note(`${missed} in ${segment} ${reason}`)
    }
    if (diagnostic.kind === 'reader-silent')
      terminal.note(
        `The reader ${diagnostic.reader} of ${diagnostic.group} is gone; others continue from its last recorded position`,
      )
    if (diagnostic.kind !== 'connection-lost' || performance.now() - lostMs < QUIET_MS) return
    lostMs = performance.now()
    // Inside a folder, the address is a name that nobody has given.
    terminal.note(
      diagnostic.address.includes('.millrace:')
        ? 'The process that had the folder open has closed it; continuing'
        : `The connection to ${diagnostic.address} broke; continuing when the server is back`,
    )
  }
  subscribe('millrace', onMessage)
  try {
    return await run()
  } finally {
    unsubscribe('millrace', onMessage)
  }
}
