/**
 * Forgets the oldest pages of the past once truncation has passed everything in them. Otherwise the history of a stream that scales
 * and is truncated for years would grow without end.
 *
 * A reader that was away while the stream was truncated finds the way to the present from successor to successor (pravega.md 81). No
 * summary could replace the segments in between, since each answer depends on which of them the reader's group still has. So the
 * last pages stay although truncation has passed them. Our readers that were away for longer find that way from the first known epoch on.
 */
import type { Frontier } from './cut.ts'
import { currentEpoch, findSegment, firstKnownEpoch, firstNumber, type History } from './history.ts'
import type { PastPage } from './past-page.ts'

/** Each page has hundreds of segments. A stream of few segments that scales every minute fills eight in more than a day. */
const PAGES_KEPT = 8

/**
 * `head` is where the stream begins: what was before it is deleted. Epochs from `inUseSince` on stay. Returns the ids of the pages
 * that the history no longer has.
 */
export function forgetPassed(
  history: History,
  {
    head,
    inUseSince,
    pagesKept = PAGES_KEPT,
  }: { head: Frontier; inUseSince: number; pagesKept?: number | undefined },
): { readonly history: History; readonly pages: readonly string[] } {
  const { past } = history
  if (past.length <= pagesKept) return { history, pages: [] }
  let until = Math.min(inUseSince, currentEpoch(history))
  // Readers ask what follows each segment of the head, even those that they have read to their ends. All later segments were created
  // when one of these was sealed, or after that.
  for (const { id } of head) {
    const { sealedIn = Infinity } = findSegment(history, id) ?? {}
    until = Math.min(until, sealedIn - 1)
  }
  const firstNeeded = past.findIndex((page) => neededUntil(page) > until)
  const count = Math.min(firstNeeded < 0 ? past.length : firstNeeded, past.length - pagesKept)
  if (count === 0) return { history, pages: [] }
  const leaving = past.slice(0, count)
  const before = Math.max(firstKnownEpoch(history), ...leaving.map(neededUntil))
  const forgotten = { before, firstNumber: firstNumber(history) }
  return { history: { ...history, forgotten, past: past.slice(count) }, pages: leaving.map(({ id }) => id) }
}

/** The first epoch from which on nothing of the page is needed. */
function neededUntil({ sealedLast, epochsUntil }: PastPage): number {
  return Math.max(sealedLast, epochsUntil)
}
