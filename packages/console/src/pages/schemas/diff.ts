/** Compares two texts by line, with a limit on the work, because reordered lines can block the page for seconds. */
import { diffArrays } from 'diff'

export interface Line {
  readonly change: 'same' | 'removed' | 'added'
  readonly text: string
}

/** A change with more pairs of an old and a new line is shown as one replaced block. */
const PAIRS_MAX = 4_000_000

export function diffLines(before: string, after: string): Line[] {
  const [old, now] = [before.split('\n'), after.split('\n')]
  // Equal lines at both ends do not count towards the limit.
  const shorter = Math.min(old.length, now.length)
  let [head, tail] = [0, 0]
  while (head < shorter && old[head] === now[head]) head++
  while (head + tail < shorter && old.at(-1 - tail) === now.at(-1 - tail)) tail++
  const [a, b] = [old.slice(head, old.length - tail), now.slice(head, now.length - tail)]
  const changed =
    a.length * b.length > PAIRS_MAX
      ? [...marked('removed', a), ...marked('added', b)]
      : diffArrays(a, b).flatMap(({ added, removed, value }) =>
          marked(added ? 'added' : removed ? 'removed' : 'same', value),
        )
  return [...marked('same', old.slice(0, head)), ...changed, ...marked('same', old.slice(old.length - tail))]
}

const marked = (change: Line['change'], texts: readonly string[]) =>
  texts.map((text): Line => ({ change, text }))
