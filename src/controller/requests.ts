/** Validates requests and converts them to what the controller stores. Invalid ones throw `invalid-argument`. */
import type { Random } from '../base/host.ts'
import { isMillraceError } from '../client/errors.ts'
import {
  type CutMap,
  GroupRetention,
  type KeyValueTableConfig,
  type Idempotency,
  type ReaderGroupConfiguration,
  RetentionType,
  ScaleType,
  type StreamConfig,
  type TieringPolicy,
} from '../protocol/controller/messages.ts'
import {
  EXPIRE_AFTER_MS_MIN,
  FIXED_KEY_BYTES_MAX,
  IDEMPOTENCY_KEY_BYTES_MAX,
  IDEMPOTENCY_MS_MIN,
  TRANSACTION_KEYS_MAX,
  SEGMENTS_MAX,
} from '../protocol/limits.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import { isInternalName } from '../protocol/names.ts'
import { STATE_TAG } from '../protocol/serialization/state-changes.ts'
import { NEVER, VALIDATIONS } from '../protocol/segment/segment-attributes.ts'
import { parseUuid, randomUuid, showUuid, UUID_ZERO } from '../protocol/uuid.ts'
import { TAG_LENGTH_MAX, TAGS_MAX } from './limits.ts'
import type { StreamSettings } from './stream/lifecycle.ts'
import type { TableSettings } from './table/record.ts'
import { type DecidedBy, isProgressTable } from '../protocol/steps.ts'

export function settingsOf(config: StreamConfig): StreamSettings {
  const { scaleType, targetRate, scaleFactor, minNumSegments } = config.scalingPolicy
  check(
    minNumSegments >= 1 && minNumSegments <= SEGMENTS_MAX,
    `A stream has 1 to ${SEGMENTS_MAX} segments, not ${minNumSegments}`,
  )
  check(Object.values(ScaleType).includes(scaleType), `There is no scaling policy of type ${scaleType}`)
  if (scaleType !== ScaleType.FIXED_NUM_SEGMENTS) {
    check(targetRate >= 1, `A scaling policy by rate has a target of at least 1, not ${targetRate}`)
    check(scaleFactor >= 1, `A scaling policy by rate has a factor of at least 1, not ${scaleFactor}`)
  }
  check(
    config.rolloverSizeBytes >= 0n,
    `The rollover size is at least 0 bytes, not ${config.rolloverSizeBytes}`,
  )
  const guarantee = config.guaranteedBytesPerSecond ?? 0n
  check(guarantee >= 0n, `A guarantee is at least 0 bytes per second, not ${guarantee}`)
  const { validate = 'off' } = config
  check(
    VALIDATIONS.some((one) => one === validate),
    `\`validate\` is off, id or full, not ${validate.slice(0, 32)}`,
  )
  const tags = config.tags?.tag ?? []
  const { kind, compact } = config
  check(
    [undefined, 'metadata', 'topic'].includes(kind),
    `There is no stream of the kind ${kind?.slice(0, 32)}`,
  )
  check(
    kind === undefined || !isInternalName(config.streamInfo.stream),
    'An internal stream cannot have metadata or partitions',
  )
  check(kind !== 'topic' || !tags.includes(STATE_TAG), 'A shared state cannot have partitions')
  check(
    !config.isProtected || !isInternalName(config.streamInfo.stream),
    'An internal stream cannot be protected',
  )
  const { expireAfterMs = 0n, idempotencyMs = 0n } = config
  check(
    idempotencyMs === 0n || (idempotencyMs >= IDEMPOTENCY_MS_MIN && idempotencyMs <= Number.MAX_SAFE_INTEGER),
    `idempotencyMs must be from ${IDEMPOTENCY_MS_MIN} to ${Number.MAX_SAFE_INTEGER}, not ${idempotencyMs}`,
  )
  check(
    expireAfterMs === 0n ||
      (expireAfterMs >= EXPIRE_AFTER_MS_MIN && expireAfterMs <= Number.MAX_SAFE_INTEGER),
    `expireAfterMs must be from ${EXPIRE_AFTER_MS_MIN} to ${Number.MAX_SAFE_INTEGER}, not ${expireAfterMs}`,
  )
  check(expireAfterMs === 0n || !isInternalName(config.streamInfo.stream), 'An internal stream cannot expire')
  check(kind === 'topic' || compact !== true, 'Only a topic can be compacted')
  check(kind !== 'topic' || scaleType === ScaleType.FIXED_NUM_SEGMENTS, 'A topic does not scale by its rate')
  check(tags.length <= TAGS_MAX, `A stream has at most ${TAGS_MAX} tags, not ${tags.length}`)
  for (const tag of tags)
    check(
      tag.length <= TAG_LENGTH_MAX,
      `A tag has at most ${TAG_LENGTH_MAX} characters, this one has ${tag.length}: ${tag.slice(0, 32)}`,
    )
  return {
    scalingPolicy: { scaleType, targetRate, scaleFactor, minNumSegments },
    retentionPolicy: retentionOf(config),
    tags: [...new Set(tags)],
    timestampAggregationTimeout: config.timestampAggregationTimeout,
    rolloverSizeBytes: config.rolloverSizeBytes,
    ...tieringOf(config.tiering),
    ...(guarantee > 0n && { guaranteedBytesPerSecond: guarantee }),
    ...((validate === 'id' || validate === 'full') && { validate }),
    ...((kind === 'metadata' || kind === 'topic') && { kind }),
    ...(config.isProtected === true && { isProtected: true }),
    ...(expireAfterMs > 0n && { expireAfterMs }),
    ...(idempotencyMs > 0n && { idempotencyMs: Number(idempotencyMs) }),
    ...(compact === true && { wasCompacted: true }),
  }
}

/** An empty policy is not stored. */
function tieringOf({ archiveAfterMs, keepLocalMs }: TieringPolicy = {}): Pick<StreamSettings, 'tiering'> {
  if (archiveAfterMs === undefined && keepLocalMs === undefined) return {}
  for (const ms of [archiveAfterMs === BigInt(NEVER) ? 0n : archiveAfterMs, keepLocalMs])
    check(
      ms === undefined || (ms >= 0n && ms <= Number.MAX_SAFE_INTEGER),
      `A duration of a tiering policy is 0 to ${Number.MAX_SAFE_INTEGER} ms, not ${ms}`,
    )
  return { tiering: { archiveAfterMs, keepLocalMs } }
}

/** Runs one of the client's checks. */
export function orInvalid<T>(parse: () => T): T {
  try {
    return parse()
  } catch (error) {
    throw isMillraceError(error) ? new ControllerError('invalid-argument', error.message) : error
  }
}

export function cutFromJson(cut: Readonly<Record<string, number>>): CutMap {
  const entries = Object.entries(cut ?? {})
  check(
    entries.length > 0 &&
      entries.every(([id, offset]) => /^\d{1,19}$/.test(id) && Number.isSafeInteger(offset)),
    'A cut is an object with an offset for each decimal segment id',
  )
  return new Map(entries.map(([id, offset]) => [BigInt(id), offset]))
}

export function tableSettingsOf(config: KeyValueTableConfig): TableSettings {
  const { partitionCount, primaryKeyLength, secondaryKeyLength, rolloverSizeBytes } = config
  check(
    partitionCount >= 1 && partitionCount <= SEGMENTS_MAX,
    `A key-value table has 1 to ${SEGMENTS_MAX} partitions, not ${partitionCount}`,
  )
  check(primaryKeyLength >= 1, `A primary key has at least 1 byte, not ${primaryKeyLength}`)
  check(secondaryKeyLength >= 0, `A secondary key has at least 0 bytes, not ${secondaryKeyLength}`)
  const keyLength = primaryKeyLength + secondaryKeyLength
  check(
    keyLength <= FIXED_KEY_BYTES_MAX,
    `Primary and secondary key together have at most ${FIXED_KEY_BYTES_MAX} bytes, not ${keyLength}`,
  )
  check(rolloverSizeBytes >= 0n, `The rollover size is at least 0 bytes, not ${rolloverSizeBytes}`)
  return { primaryKeyLength, secondaryKeyLength, rolloverSizeBytes }
}

export function checkedKeys(keys: readonly Idempotency[]): Idempotency[] {
  check(
    keys.length <= TRANSACTION_KEYS_MAX,
    `A transaction has at most ${TRANSACTION_KEYS_MAX} idempotency keys, not ${keys.length}`,
  )
  check(
    new Set(keys.map(({ key }) => key)).size === keys.length,
    'The idempotency keys of a transaction must differ',
  )
  return keys.map(checkedIdempotency)
}

function checkedIdempotency({ key, digest }: Idempotency): Idempotency {
  const bytes = Buffer.byteLength(key)
  check(
    bytes >= 1 && bytes <= IDEMPOTENCY_KEY_BYTES_MAX,
    `An idempotency key has 1 to ${IDEMPOTENCY_KEY_BYTES_MAX} bytes, not ${bytes}`,
  )
  check(/^[0-9a-f]{1,64}$/.test(digest), 'The digest of an idempotency key has 1 to 64 hexadecimal digits')
  // It is stored as bytes.
  return { key, digest: digest.length % 2 === 0 ? digest : `0${digest}` }
}

export function checkedDecidedBy({ table, run, input, step }: DecidedBy): DecidedBy {
  check(
    isProgressTable(table),
    'A transaction can be decided only by a table of store.table(), or of a group',
  )
  const isValid = /^[0-9a-f]{16}$/.test(run) && /^[!-~]{1,600}$/.test(input) && Number.isSafeInteger(step)
  check(isValid && step >= 1, 'The run, input or number of the step is invalid')
  return { table, run, input, step }
}

/** The configuration of a new group, with a generated id if it has none. Clients send the zero UUID for "no id". */
export function newGroupConfig(config: ReaderGroupConfiguration, random: Random): ReaderGroupConfiguration {
  checkGroupConfig(config)
  if (config.readerGroupId !== '' && parseGroupId(config.readerGroupId) !== UUID_ZERO) return config
  return { ...config, readerGroupId: showUuid(randomUuid(random)), generation: 0n }
}

/** An update increments the group's generation, which must not overflow. */
export function checkGroupUpdate(config: ReaderGroupConfiguration): void {
  check(config.generation < 2n ** 63n - 1n, `There is no generation after ${config.generation}`)
  checkGroupConfig(config)
}

function checkGroupConfig(config: ReaderGroupConfiguration): void {
  check(
    Object.values<number>(GroupRetention).includes(config.retentionType),
    `Reader groups have no retention type ${config.retentionType}`,
  )
  check(
    config.rolloverSizeBytes >= 0n,
    `The rollover size is at least 0 bytes, not ${config.rolloverSizeBytes}`,
  )
  if (config.readerGroupId !== '') parseGroupId(config.readerGroupId)
  for (const { streamInfo } of [...config.startingStreamCuts, ...config.endingStreamCuts])
    check(
      streamInfo.scope !== '' && streamInfo.stream !== '',
      'A stream cut of a reader group names its scope and its stream',
    )
}

/** Older clients send `UNKNOWN` when there is no policy. */
function retentionOf({ retentionPolicy }: StreamConfig): StreamSettings['retentionPolicy'] {
  if (retentionPolicy === undefined || retentionPolicy.retentionType === RetentionType.UNKNOWN)
    return undefined
  const { retentionType, retentionParam, retentionMax, sizeLimit } = retentionPolicy
  check(
    Object.values(RetentionType).includes(retentionType),
    `There is no retention policy of type ${retentionType}`,
  )
  if (sizeLimit === undefined) return { retentionType, retentionParam, retentionMax }
  check(retentionType === RetentionType.TIME, 'Only a retention policy by time can also have a size limit')
  return { retentionType, retentionParam, retentionMax, sizeLimit }
}

function parseGroupId(text: string): string {
  try {
    return parseUuid(text)
  } catch (error) {
    throw new ControllerError('invalid-argument', `The id of a reader group is a UUID, not '${text}'`, {
      cause: error,
    })
  }
}

function check(condition: boolean, message: string): asserts condition {
  if (!condition) throw new ControllerError('invalid-argument', message)
}
