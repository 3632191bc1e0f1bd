/** Compares two texts by line, through their longest common subsequence. */

export interface Line {
  readonly change: 'same' | 'removed' | 'added'
  readonly text: string
}

/** The search takes this many steps at most. A longer change is shown as one replaced block. */
const PAIRS_MAX = 4_000_000

export function diffLines(before: string, after: string): Line[] {
  const [old, now] = [before.split('\n'), after.split('\n')]
  const shorter = Math.min(old.length, now.length)
  let [head, tail] = [0, 0]
  while (head < shorter && old[head] === now[head]) head++
  while (head + tail < shorter && old.at(-1 - tail) === now.at(-1 - tail)) tail++
  const [a, b] = [old.slice(head, old.length - tail), now.slice(head, now.length - tail)]

  // How many lines `a.slice(i)` and `b.slice(j)` have in common.
  const table = a.length * b.length > PAIRS_MAX ? [] : a.map(() => new Uint16Array(b.length))
  const common = (i: number, j: number) => table[i]?.[j] ?? 0
  for (let i = table.length - 1; i >= 0; i--)
    for (let j = b.length - 1; j >= 0; j--)
      table[i]![j] = a[i] === b[j] ? common(i + 1, j + 1) + 1 : Math.max(common(i + 1, j), common(i, j + 1))

  const same = (text: string): Line => ({ change: 'same', text })
  const lines = old.slice(0, head).map(same)
  for (let [i, j] = [0, 0]; i < a.length || j < b.length; )
    if (a[i] === b[j]) lines.push(same((j++, a[i++]!)))
    else if (i < a.length && common(i + 1, j) >= common(i, j + 1))
      lines.push({ change: 'removed', text: a[i++]! })
    else lines.push({ change: 'added', text: b[j++]! })
  return lines.concat(old.slice(old.length - tail).map(same))
}
