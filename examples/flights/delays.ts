/** Stage 2 totals the delays of each airport and hour. It needs no grace: a window waits for the flights that stage 1 still has. */
import { enriched, group, period, store, totals, uncounted } from './streams.ts'

await enriched.group(group).windows({
  sizeMs: 60 * 60_000,
  graceMs: 0,
  period,
  key: ({ value }) => value.origin,
  initial: { state: '', flights: 0, minutes: 0 },
  add: ({ flights, minutes }, { value }) => ({
    state: value.state,
    flights: flights + 1,
    minutes: minutes + value.delay,
  }),
  onClose: ({ key, start, value }, step) =>
    step.write(totals, { airport: key, hour: start.toISOString(), ...value }),
  onUncounted: ({ value }, step, reason) => step.write(uncounted, value, { headers: { reason } }),
})

await store.close()
