/** `billing-worker.ts URI`: sums the orders of each key, and writes each running total and a copy of each order, exactly once. */
import { connect } from 'millrace'

const store = await connect(process.argv[2]!)
const bills = store.stream<number>('default/our-bills')
const audit = store.stream<number>('default/our-audit')
await store
  .stream<number>('default/orders')
  .group('our-billing')
  .process(
    async ({ key, value: cents }, step) => {
      step.write(bills, await step.update(key!, (sum = 0) => sum + cents), { key })
      step.write(audit, cents, { key })
      console.log('{"event":"handled"}')
    },
    { table: store.table<number>('default/totals') },
  )
