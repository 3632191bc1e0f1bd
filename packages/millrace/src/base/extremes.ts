/** `Math.min(...numbers)` and `Math.max(...numbers)` for lists that may be longer than a call can have arguments, some 100,000. */

export function leastOf(numbers: readonly number[]): number {
  return numbers.reduce((least, one) => Math.min(least, one), Number.POSITIVE_INFINITY)
}

export function greatestOf(numbers: readonly number[]): number {
  return numbers.reduce((greatest, one) => Math.max(greatest, one), Number.NEGATIVE_INFINITY)
}
