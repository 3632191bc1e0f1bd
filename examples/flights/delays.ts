/** A worker: totals the delays of each airport and hour, exactly once. Run any number of these, and kill them at any time. */
import { departures, group, store, totals, uncounted } from './streams.ts'

await departures.group(group).windows({
  sizeMs: 60 * 60_000,
  graceMs: 15 * 60_000,
  key: ({ value }) => value.origin,
  initial: { flights: 0, minutes: 0 },
  add: ({ flights, minutes }, { value }) => ({ flights: flights + 1, minutes: minutes + value.delay }),
  onClose: ({ key, start, value }, step) =>
    step.write(totals, { airport: key, hour: start.toISOString(), ...value }),
  onUncounted: ({ value }, step, reason) => step.write(uncounted, value, { headers: { reason } }),
})

// The call resolves when the stream is sealed, and its last window has closed.
await store.close()
