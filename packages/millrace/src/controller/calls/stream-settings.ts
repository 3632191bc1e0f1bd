/** Decides which settings of a stream a request changes. All others stay as they are. */
import type { PolicyUpdate } from '../../client/metadata/policy-patch.ts'
import type { RetentionPolicy, StreamConfig, StreamInfo } from '../../protocol/controller/messages.ts'
import { joinRetention, splitRetention } from '../../protocol/controller/retention-limits.ts'
import { isCompacted } from '../../protocol/kafka/topics.ts'
import {
  isSameRetention,
  retentionInForce,
  type SettingsPatch,
  type StreamRecord,
  type StreamSettings,
} from '../stream/lifecycle.ts'

export function configOfRecord(streamInfo: StreamInfo, record: StreamRecord): StreamConfig {
  const { tags, hasDefaultAge: _, ...rest } = record.settings
  const config = { ...rest, retentionPolicy: retentionInForce(record), streamInfo, tags: { tag: tags } }
  if (rest.kind !== 'topic') return config
  const { configs, layout } = record.topic!
  return {
    ...config,
    compact: isCompacted(configs),
    partitions: { low: layout!.partitions.map(({ low }) => low) },
  }
}

/** For `patchStream`: those of the resulting settings that the update names. */
export function patchedSettings({ policy, merge }: PolicyUpdate, settings: StreamSettings): SettingsPatch {
  const { scalingPolicy, retentionPolicy, tags, tiering, guaranteedBytesPerSecond, validate } = settings
  const { retention } = policy
  const setsAge = (merge && retention ? retention.ageMs : retention) !== undefined
  return {
    ...(policy.scaling !== undefined && { scalingPolicy }),
    ...(retention !== undefined && { retentionPolicy }),
    ...(setsAge && { hasDefaultAge: undefined }),
    ...(policy.tags !== undefined && { tags }),
    ...(policy.tiering !== undefined && { tiering }),
    ...(policy.guarantee !== undefined && { guaranteedBytesPerSecond }),
    ...(policy.validate !== undefined && { validate }),
  }
}

/** For `updateStream`, without the retention: all that Pravega knows, and those of our additions that the request has. */
export function replacedSettings(config: StreamConfig, settings: StreamSettings): SettingsPatch {
  const {
    retentionPolicy: _,
    kind: _kind,
    wasCompacted: _was,
    tiering,
    guaranteedBytesPerSecond,
    validate,
    ...known
  } = settings
  return {
    ...known,
    ...(config.tiering !== undefined && { tiering }),
    ...(config.guaranteedBytesPerSecond !== undefined && { guaranteedBytesPerSecond }),
    ...(config.validate !== undefined && { validate }),
  }
}

/** Of a policy with two limits, Pravega's clients see only the age. So a request with an age keeps the size. */
export function replacedRetention(record: StreamRecord, asked: RetentionPolicy | undefined): SettingsPatch {
  const present = retentionInForce(record)
  const { age, size = age && present?.sizeLimit } = splitRetention(asked)
  const retentionPolicy = joinRetention({ age, size })
  return isSameRetention(retentionPolicy, present) ? {} : { retentionPolicy, hasDefaultAge: undefined }
}
