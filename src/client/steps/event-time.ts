/** The time of a step's input. */
import type { Event, EventForm } from '../read/events.ts'

/** By the handle's `time` function, or else as stored. NaN if that function fails, and undefined if there is neither. */
export function eventTimeIn<T>(form: EventForm<T>, event: Event<T>): number | undefined {
  // A tombstone has no value to take a time from.
  if (form.timeOf === undefined || event.deleted) return event.time?.getTime()
  try {
    return form.timeOf(event.value)
  } catch {
    return Number.NaN
  }
}

/** NaN if the event has none. */
export function timeOf<T>({ form }: { readonly form: EventForm<T> }, event: Event<T>): number {
  return eventTimeIn(form, event) ?? Number.NaN
}
