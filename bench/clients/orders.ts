/**
 * The records of the part `kafka-clients`: orders in JSON of about 300 B. A record's sequence chooses its key and one of the prepared
 * values, and is written into the value's `id`. So a record costs almost nothing to make or to check. `Orders.java` makes the same bytes.
 */
import { createHash } from 'node:crypto'

const KEYS = 10_000
/** A prime, and more than a batch can hold, so that no codec finds a value twice. */
const VALUES = 16_381
/** Gives every id ten digits. */
const FIRST_ID = 1e9
const ID_AT = '{"id":'.length

const NAMES =
  'ada bob carmen dmitri elif farid grace hiro ines jonas kwame lena mateo nadia omar priya'.split(' ')
const CITIES =
  'Amsterdam Berlin Chicago Dublin Lagos Lisbon Madrid Mumbai Osaka Oslo Paris Seoul Sydney'.split(' ')
const STATES = ['created', 'paid', 'packed', 'shipped', 'delivered', 'returned']

/** The same values in every session. */
export function orderValues(): string[] {
  return Array.from({ length: VALUES }, (_, nth) => {
    const random = createHash('sha512').update(`${nth}`).digest()
    const below = (end: number, field: number): number => random.readUInt32LE(16 + 4 * field) % end
    const oneOf = (words: readonly string[], field: number): string => words[below(words.length, field)]!
    return JSON.stringify({
      id: FIRST_ID,
      session: random.toString('hex', 0, 16),
      time: new Date(Date.UTC(2027, 0, 1) + 20 * nth + below(20, 0)).toISOString(),
      status: oneOf(STATES, 1),
      email: `${oneOf(NAMES, 2)}${below(1000, 3)}@example.com`,
      address: { city: oneOf(CITIES, 4), zip: `${10_000 + below(90_000, 5)}` },
      items: [6, 9].map((field) => ({
        sku: `SKU-${below(5000, field)}`,
        quantity: 1 + below(4, field + 1),
        cents: 99 + 100 * below(200, field + 2),
      })),
    })
  })
}

/** The first `count` records. A value's buffer is used again. */
export function* orders(count: number): Generator<{ readonly key: string; readonly value: Buffer }> {
  const values = orderValues().map((value) => Buffer.from(value))
  for (let sequence = 0; sequence < count; sequence++) {
    const value = values[sequence % VALUES]!
    value.write(`${FIRST_ID + sequence}`, ID_AT)
    yield { key: `customer-${sequence % KEYS}`, value }
  }
}
