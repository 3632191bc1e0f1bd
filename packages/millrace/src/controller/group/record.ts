/** The controller's stored record of a reader group. */
import {
  GroupRetention,
  type ReaderGroupConfiguration,
  type StreamCut,
} from '../../protocol/controller/messages.ts'
import { scopedName } from '../../protocol/names.ts'
import { plainCodec, type RecordCodec } from '../records/codec.ts'

export type GroupState =
  | { readonly kind: 'creating' }
  | { readonly kind: 'active' }
  /** `left` lists the streams, as `scope/stream`, that the new configuration no longer subscribes to. */
  | { readonly kind: 'updating'; readonly left: readonly string[] }
  | { readonly kind: 'deleting' }

export interface GroupRecord {
  readonly state: GroupState
  /** As the client sent it, except for id and generation. */
  readonly config: ReaderGroupConfiguration
}

export const GROUP_CODEC: RecordCodec<GroupRecord> = plainCodec('reader group')

/** Streams, as `scope/stream`, whose retention must keep what the group has not read. */
export function subscriptionsOf(config: ReaderGroupConfiguration): readonly string[] {
  if (config.retentionType === GroupRetention.NONE) return []
  return [...new Set(config.startingStreamCuts.map(streamOf))]
}

/** The record after an update, with the next generation and the subscriptions to remove. */
export function updateGroup(record: GroupRecord, config: ReaderGroupConfiguration): GroupRecord {
  const next = { ...config, generation: config.generation + 1n }
  const kept = new Set(subscriptionsOf(next))
  const left = subscriptionsOf(record.config).filter((stream) => !kept.has(stream))
  return { state: { kind: 'updating', left }, config: next }
}

function streamOf({ streamInfo }: StreamCut): string {
  return scopedName(streamInfo.scope, streamInfo.stream)
}
