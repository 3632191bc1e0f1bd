/** A stream's policy, as text and as a form. */
import { useState } from 'react'
import type { Retention, Scaling, StreamPolicy } from '../../api/types.ts'
import { Amount, Field, format, RATES, SIZES, TIMES } from '../../ui/index.ts'

const SCALINGS = {
  bytesPerSecond: { label: 'Automatic, by bytes', amount: 'Target per segment', usual: 32 * 2 ** 20 },
  eventsPerSecond: { label: 'Automatic, by events', amount: 'Events/s per segment', usual: 1000 },
  segments: { label: 'Fixed', amount: 'Segments', usual: 4 },
}
type Mode = keyof typeof SCALINGS

/** The fields of all kinds of scaling. */
export const scalingFields = (scaling?: Scaling): Partial<Record<Mode | 'segmentsMin', number>> =>
  scaling ?? {}

const either = (ageMs?: number, bytes?: number) =>
  [ageMs && format.duration(ageMs), bytes && format.bytes(bytes)].filter(Boolean).join(' or ')

export const tagLines = (tags: StreamPolicy['tags'] = {}) =>
  Object.entries(tags).map(([name, value]) => (value ? `${name}=${value}` : name))

export function parseTags(text: string): Record<string, string> {
  const pairs = text
    .split('\n')
    .filter((line) => line.trim())
    .map((line) => line.trim().split('='))
  return Object.fromEntries(pairs.map(([name, ...value]) => [name, value.join('=')]))
}

export const isTopic = ({ partitions }: StreamPolicy) => partitions !== undefined

export const KIND_NAMES = {
  plain: 'Plain stream',
  metadata: 'Stream with metadata',
  topic: 'Topic',
  compacted: 'Compacted topic',
}

/** `7 days or 1 GiB` */
export const describeLimits = ({ ageMs, bytes }: Retention) => either(ageMs, bytes)

export function describeKind(policy: StreamPolicy): string {
  if (isTopic(policy)) return KIND_NAMES[policy.compact ? 'compacted' : 'topic']
  if (policy.exposeEnvelopes) return `${KIND_NAMES.metadata}, envelopes exposed`
  return KIND_NAMES[policy.metadata ? 'metadata' : 'plain']
}

/** A phrase for each part of the policy. */
export function describePolicy({
  scaling,
  retention,
  tiering = {},
  tags,
  guarantee,
  partitions,
  expireAfterMs,
}: StreamPolicy) {
  const { segments, eventsPerSecond, bytesPerSecond, segmentsMin = 1 } = scalingFields(scaling)
  const target = eventsPerSecond
    ? `${format.count(eventsPerSecond)} events/s`
    : format.byteRate(bytesPerSecond)
  const most = either(retention?.ageMsMax, retention?.bytesMax)
  const { archiveAfterMs = 24 * TIMES.hours, keepLocalMs } = tiering
  const local = keepLocalMs === undefined ? 'while there is space' : `for ${format.duration(keepLocalMs)}`
  return {
    scaling: segments
      ? `Fixed, ${format.plural(segments, 'segment')}`
      : `Automatic, ${target} per segment${segmentsMin > 1 ? `, at least ${segmentsMin} segments` : ''}`,
    partitions: format.count(partitions),
    retention: retention
      ? `Keeps ${describeLimits(retention)}${most && `, and up to ${most} for groups`}`
      : 'Keeps all events',
    tiering:
      archiveAfterMs === 'never'
        ? 'Never archived'
        : `Archived within ${format.duration(archiveAfterMs)}, local ${local}`,
    guarantee: guarantee ? `${format.byteRate(guarantee.bytesPerSecond)} per segment` : 'None',
    expireAfterMs: expireAfterMs
      ? `Deleted after ${format.duration(expireAfterMs)} without a write`
      : 'Never',
    tags: tagLines(tags).join(', ') || 'None',
  }
}

/** The fields of a policy, and the parts of it that the user has changed. */
export function usePolicyForm(initial: StreamPolicy, hasArchive: boolean, canScale = true) {
  const [edits, setEdits] = useState<StreamPolicy>({})
  const edit = (part: StreamPolicy) => setEdits({ ...edits, ...part })
  const policy = { ...initial, ...edits }
  const { scaling = { bytesPerSecond: SCALINGS.bytesPerSecond.usual }, retention, tiering } = policy
  const modes = Object.keys(SCALINGS) as Mode[]
  const mode = modes.find((one) => one in scaling) ?? 'segments'
  const retain = (limits: Partial<Retention>) => {
    const next = { ...retention, ...limits }
    const { ageMs, bytes } = next
    // A maximum is valid only with its limit.
    edit({
      retention:
        ageMs || bytes
          ? ({ ...next, ageMsMax: ageMs && next.ageMsMax, bytesMax: bytes && next.bytesMax } as Retention)
          : null,
    })
  }
  // A new stream gets the server's `--retention`.
  const unlimited = initial.scaling ? 'No limit' : 'Default'
  const isNever = tiering?.archiveAfterMs === 'never'
  const fields = (
    <>
      {canScale && isTopic(initial) && (
        <Amount
          label="Partitions"
          value={policy.partitions}
          onChange={(partitions) => edit({ partitions })}
        />
      )}
      {canScale && !isTopic(initial) && (
        <div className="fields">
          <Field label="Scaling">
            <select
              value={mode}
              onChange={({ target }) =>
                edit({ scaling: { [target.value]: SCALINGS[target.value as Mode].usual } as Scaling })
              }
            >
              {modes.map((one) => (
                <option key={one} value={one}>
                  {SCALINGS[one].label}
                </option>
              ))}
            </select>
          </Field>
          <Amount
            key={mode}
            label={SCALINGS[mode].amount}
            units={mode === 'bytesPerSecond' ? RATES : undefined}
            value={scalingFields(scaling)[mode]}
            onChange={(value) => edit({ scaling: { ...scaling, [mode]: value } })}
          />
        </div>
      )}
      <div className="fields">
        <Amount
          label="Keep events for"
          blank={unlimited}
          units={TIMES}
          value={retention?.ageMs}
          onChange={(ageMs) => retain({ ageMs })}
        />
        <Amount
          label="Keep up to"
          blank={unlimited}
          units={SIZES}
          value={retention?.bytes}
          onChange={(bytes) => retain({ bytes })}
        />
      </div>
      <Amount
        label="Delete the stream after no write for"
        blank="Never"
        units={TIMES}
        value={policy.expireAfterMs ?? undefined}
        onChange={(expireAfterMs) => edit({ expireAfterMs: expireAfterMs ?? null })}
      />
      {hasArchive && (
        <div className="fields">
          <Amount
            label="Archive within"
            blank={isNever ? 'Never' : 'Default'}
            units={TIMES}
            value={isNever ? undefined : (tiering?.archiveAfterMs as number | undefined)}
            onChange={(archiveAfterMs) => edit({ tiering: { ...tiering, archiveAfterMs } })}
          />
          <Amount
            label="Then keep local for"
            blank="Default"
            units={TIMES}
            value={tiering?.keepLocalMs}
            onChange={(keepLocalMs) => edit({ tiering: { ...tiering, keepLocalMs } })}
          />
        </div>
      )}
      <Amount
        label="Guaranteed write rate per segment"
        blank="None"
        units={RATES}
        value={policy.guarantee?.bytesPerSecond}
        onChange={(bytesPerSecond) => edit({ guarantee: bytesPerSecond ? { bytesPerSecond } : null })}
      />
      <Field label="Tags" hint="One per line, as name=value">
        <textarea
          rows={2}
          defaultValue={tagLines(initial.tags).join('\n')}
          onChange={({ target }) => edit({ tags: parseTags(target.value) })}
        />
      </Field>
    </>
  )
  // The kind of a new stream can change after these were edited.
  const hidden = isTopic(initial) ? 'scaling' : 'partitions'
  const changed = (Object.keys(edits) as (keyof ReturnType<typeof describePolicy>)[]).filter(
    (part) => part !== hidden && JSON.stringify(edits[part]) !== JSON.stringify(initial[part] ?? null),
  )
  const changes: StreamPolicy = Object.fromEntries(changed.map((part) => [part, edits[part]]))
  return { fields, changed, changes }
}
