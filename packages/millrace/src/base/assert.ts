/** Thrown for a bug in the program itself. The owner of the broken state must stop instead of using it further. */
export class AssertionError extends Error {
  override readonly name = 'AssertionError'
}

/**
 * States what must hold unless the program has a bug. Wrong input from network, disk or callers throws typed errors instead. The message is
 * made also if all is well, so on hot paths it has no values in it.
 */
export function assert(condition: boolean, message: string): asserts condition {
  if (!condition) throw new AssertionError(message)
}

/** The default case of a switch that handles every member of a union. */
export function unreachable(value: never): never {
  throw new AssertionError(`No case for ${JSON.stringify(value)}`)
}
