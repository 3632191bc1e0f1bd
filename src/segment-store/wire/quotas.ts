/** Applies the quota of a scope to the requests that store bytes in it. */
import { isGroupOrMarkStream, primarySegmentName } from '../../protocol/names.ts'
import { segmentsOf } from '../../protocol/access/rights.ts'
import type { AnyMessage } from '../../protocol/wire/commands.ts'
import type { Container } from '../container/container.ts'
import { storedBytesOfAttributes } from '../limits.ts'
import { storedKindOf } from '../load/stored-bytes.ts'
import type { Segment } from '../state/segment.ts'
import type { ClientConnection } from './client-connection.ts'
import type { WriteRefusal } from './refused-writers.ts'
import { codedReply } from './replies.ts'
import { fencesStep } from '../../protocol/steps.ts'
import { isKeyOf } from '../../protocol/windows.ts'

/** Well below the time after which clients give up a request. The rest of the debt delays the scope's later writes. */
const TABLE_DELAY_MS_MAX = 5000

type Writer = Pick<ClientConnection, 'tenants' | 'isInside'>

/** The controller bounds what it writes to groups and watermarks, and all scopes share its connections. An embedded client is trusted. */
export function isExempt({ isInside }: Writer, segment: string): boolean {
  return isInside && isGroupOrMarkStream(segment.split('/', 2)[1] ?? '')
}

/** Why the segment may not grow by `bytes`. Undefined if it may. */
export function quotaRefusal(writer: Writer, segment: Segment, bytes: number): WriteRefusal | undefined {
  if (!writer.tenants.isActive || isExempt(writer, segment.name)) return undefined
  const text = writer.tenants.refusalOf(segment.name, storedKindOf(segment, bytes))
  return text === undefined ? undefined : { code: 'quota-exceeded', text }
}

/** Refuses a request, other than an append, that would take a scope further over its quota. */
export function quotaReply(
  writer: Writer,
  container: Container,
  message: AnyMessage,
): AnyMessage | undefined {
  if (!('requestId' in message)) return undefined
  const [name = '', ...sources] = segmentsOf(message)
  const segment = writer.tenants.isActive ? container.find(name) : undefined
  if (segment === undefined || (writer.isInside && fencesStep(message))) return undefined
  // The bytes of a segment's own transactions and large events were admitted when they were appended.
  const imports =
    !writer.isInside && sources.some((source) => primarySegmentName(source) !== primarySegmentName(name))
  const bytes = growthOf(segment, message) + (writer.isInside ? 0 : attributeGrowthOf(segment, message))
  const refusal =
    (imports || bytes > 0 ? quotaRefusal(writer, segment, bytes) : undefined) ??
    windowsRefusal(writer, segment, message)
  return refusal && codedReply(message.requestId, name, refusal)
}

/** Only the removal of a window makes room for another, because the scope may still be free to write other entries. */
function windowsRefusal(
  { tenants }: Writer,
  segment: Segment,
  message: AnyMessage,
): WriteRefusal | undefined {
  const text = tenants.refusalOf(segment.name, 'windows')
  if (text === undefined || growthOf(segment, message, (key) => isKeyOf('window', key)) === 0)
    return undefined
  return { code: 'quota-exceeded', text }
}

/**
 * Charges stored table entries to the write rate, and returns the delay of the answer. The request itself does not wait,
 * because it shares its connection with the requests of readers and of other scopes.
 */
export function chargeEntries({ tenants }: Writer, message: AnyMessage, answer: AnyMessage): number {
  if (!('entries' in message) || answer.kind !== 'table-entries-updated') return 0
  return tenants.chargeWrite(message.segment, entryBytesOf(message), TABLE_DELAY_MS_MAX)
}

/** A shorter value takes no more room. It gives none to the other entries, because a request may repeat its key. A removal does, so windows can close. */
function growthOf(
  { table }: Segment,
  message: AnyMessage,
  counts: (key: Buffer) => boolean = () => true,
): number {
  if (!('entries' in message)) return 0
  const all = message.kind === 'change-table' ? message.entries.slice(0, message.puts) : message.entries
  const puts = all.filter(({ key }) => counts(key))
  let bytes = puts.reduce(
    (sum, { key, value }) => sum + Math.max(0, value.length - (table?.get(key)?.value.length ?? -key.length)),
    0,
  )
  if (message.kind !== 'change-table' || message.removals === 0) return bytes
  const seen = new Set(puts.map(({ key }) => key.toString('latin1')))
  for (const { key } of message.entries.slice(message.puts, message.puts + message.removals)) {
    if (bytes <= 0) break
    const removed = seen.has(key.toString('latin1')) || !counts(key) ? undefined : table?.get(key)
    seen.add(key.toString('latin1'))
    if (removed !== undefined) bytes -= key.length + removed.value.length
  }
  return Math.max(0, bytes)
}

function attributeGrowthOf({ attributes }: Segment, message: AnyMessage): number {
  const updates =
    message.kind === 'update-segment-attribute'
      ? [message]
      : message.kind === 'merge-segments'
        ? message.attributeUpdates
        : []
  const added = updates.filter(({ attributeId }) => !attributes.has(attributeId)).length
  return storedBytesOfAttributes(attributes.size + added) - storedBytesOfAttributes(attributes.size)
}

function entryBytesOf(message: AnyMessage): number {
  if (!('entries' in message)) return 0
  return message.entries.reduce((sum, { key, value }) => sum + key.length + value.length, 0)
}
