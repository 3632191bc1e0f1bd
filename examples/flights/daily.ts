/** Stage 3 rolls the hours up by state and by day in New York. A day waits for all its hours, however far stage 2 is behind. */
import { days, group, period, store, totals, uncounted } from './streams.ts'

await totals.group(`${group}-by-day`).windows({
  per: 'day',
  timeZone: 'America/New_York',
  graceMs: 0,
  period,
  key: ({ value }) => value.state,
  initial: { flights: 0, minutes: 0 },
  add: ({ flights, minutes }, { value }) => ({
    flights: flights + value.flights,
    minutes: minutes + value.minutes,
  }),
  onClose: ({ key, start, value }, step) =>
    step.write(days, { state: key, start: start.toISOString(), ...value }),
  onUncounted: ({ value }, step, reason) => step.write(uncounted, value, { headers: { reason } }),
})

await store.close()
