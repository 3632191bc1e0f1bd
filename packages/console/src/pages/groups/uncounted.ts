/** The events that a group of `windows()` has put in no window. */
import type { Assignment } from '../../api/types.ts'
import { count } from '../../ui/format.ts'

export function uncountedStat(uncounted: NonNullable<Assignment['uncounted']>): {
  value: string
  note: string
} {
  const found = Object.entries(uncounted).filter(([, events]) => events > 0)
  const reasons = found.map(([reason, events]) => `${count(events)} ${reason}`)
  return {
    value: count(found.reduce((sum, [, events]) => sum + events, 0)),
    note:
      found.length === 0
        ? 'events'
        : `${uncounted.partial > 0 ? 'events and windows' : 'events'}: ${reasons.join(', ')}`,
  }
}
