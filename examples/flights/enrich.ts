/** Stage 1 adds the state of each flight's airport. Run any number of workers for each stage, and kill them at any time. */
import { departures, enriched, states, store } from './streams.ts'

await departures.group('enrich').process(
  async ({ value }, step) => {
    const state = (await step.get(value.origin)) ?? 'NA'
    step.write(enriched, { ...value, state })
  },
  { table: states },
)

// The call resolves when its input is sealed and processed.
await store.close()
