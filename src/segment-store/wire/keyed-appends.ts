/**
 * Answers `keyed-append`, which stores events and their idempotency keys in one write of a single server's log. Any obstacle
 * declines it. The client then uses a transaction, which waits, finds the used key, or reports the error.
 */
import { assert } from '../../base/assert.ts'
import type { Validator } from '../../protocol/admin/schemas.ts'
import { TRANSACTION_KEYS_MAX } from '../../protocol/limits.ts'
import { userStreamOf } from '../../protocol/names.ts'
import type { KeyEntries, TakeKeys } from '../../protocol/segment/keyed-append.ts'
import type { Message } from '../../protocol/wire/commands.ts'
import { APPEND_BYTES_MAX, ITEM_BYTES, OPERATION_BYTES } from '../limits.ts'
import { ownAppendOf } from '../state/own-appends.ts'
import type { Request } from '../state/requests.ts'
import { isFenced } from '../state/segment.ts'
import type { ClientConnection } from './client-connection.ts'
import { validationOf } from './validation.ts'

const WRITER = 'millrace-keyed-w'
/** The version of a key that is not in a table. */
const ABSENT = -1

export interface KeyedAppendParts {
  readonly validator: Validator
  readonly takeKeys: TakeKeys
}

type KeyedAppend = Message<'keyed-append'>

export async function answerKeyedAppend(
  connection: ClientConnection,
  { validator, takeKeys }: KeyedAppendParts,
  message: KeyedAppend,
): Promise<void> {
  const { requestId, segment, entries, eventCount, data } = message
  const stream = userStreamOf(segment)
  // A tenant's write has to take its turn.
  const isScheduled = connection.tenants.connectionKeyOf(segment) !== undefined
  const fits = eventCount > 0 && data.length <= APPEND_BYTES_MAX && entries.length <= TRANSACTION_KEYS_MAX
  if (stream === undefined || !fits || isScheduled || !connection.store.canLink)
    return connection.reply({ kind: 'keyed-appended', requestId, success: false })
  // The connection reuses its input.
  const events = { segment, eventCount, data: Buffer.from(data) }
  const keys = entries.map(({ key, value }) => ({ key: key.toString(), digest: value.toString('hex') }))
  const bytes = keys.reduce(
    (sum, { key, digest }) => sum + 2 * key.length + digest.length + ITEM_BYTES,
    data.length + OPERATION_BYTES,
  )
  connection.charge(bytes)
  try {
    const success = await takeKeys(stream, keys, (taken) => store(connection, validator, events, taken))
    connection.reply({ kind: 'keyed-appended', requestId, success })
  } catch (error) {
    // A key is invalid. Or the log has failed, so the outcome is unknown.
    connection.fail(error as Error)
  } finally {
    connection.charge(-bytes)
  }
}

/** See `StoreWithKeys`. */
async function store(
  connection: ClientConnection,
  validator: Validator,
  { segment: name, data, eventCount }: Pick<KeyedAppend, 'segment' | 'data' | 'eventCount'>,
  { table, entries, onDurable }: KeyEntries,
): Promise<boolean> {
  const { store } = connection
  const [container, ofKeys] = [store.containerOf(name), store.containerOf(table)]
  const segment = container.find(name)
  if (segment === undefined || isFenced(segment)) return false
  if (store.diskSpace(data.length + (1 + entries.length) * OPERATION_BYTES) !== 'open') return false
  if (store.stateMemory.shortage(table) !== undefined) return false
  const check = validationOf(segment)
  if (check !== undefined && !validator.accepts({ ...check, data: [data] })) return false
  const append = ownAppendOf(WRITER, segment, [data], eventCount)
  const put: Request = {
    kind: 'table-put',
    name: table,
    entries: entries.map(({ key, value }) => ({ key, value, version: ABSENT })),
    tableOffset: -1,
  }
  // These writes can fail a container, so they precede the checks.
  for (const one of [container, ofKeys]) one.keepTime()
  if ((container.refusalOf(append) ?? ofKeys.refusalOf(put)) !== undefined) return false
  try {
    // A refusal now stops the container, and with it the log.
    container.inOneFrame(() => assert('operation' in container.submit(append), 'A checked append is taken'))
    ofKeys.inOneFrame(() => assert('operation' in ofKeys.submit(put), 'A checked entry is taken'))
  } finally {
    store.link([container, ofKeys], data.length)
  }
  const tableSize = ofKeys.find(table)!.table!.size
  return new Promise((resolve, reject) => {
    container.whenDurable({
      settle(failure) {
        if (failure !== undefined) return reject(failure)
        onDurable(tableSize)
        resolve(true)
      },
    })
  })
}
