/** A stream's policy, as text and as a form. */
import { useState } from 'react'
import type { StreamPolicy } from '../../api/types.ts'
import { Field, format } from '../../ui/index.ts'

const TIMES = { seconds: 1000, minutes: 60_000, hours: 3_600_000, days: 86_400_000 }
const SIZES = { KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 }
const RATES = { 'KiB/s': 2 ** 10, 'MiB/s': 2 ** 20 }
const SCALINGS = {
  bytesPerSecond: { label: 'Automatic, by bytes', amount: 'Target per segment', usual: 32 * 2 ** 20 },
  eventsPerSecond: { label: 'Automatic, by events', amount: 'Events/s per segment', usual: 1000 },
  segments: { label: 'Fixed', amount: 'Segments', usual: 4 },
}
type Mode = keyof typeof SCALINGS

const either = (ageMs?: number, bytes?: number) =>
  [ageMs && format.duration(ageMs), bytes && format.bytes(bytes)].filter(Boolean).join(' or ')

const tagLines = (tags: StreamPolicy['tags'] = {}) =>
  Object.entries(tags).map(([name, value]) => (value ? `${name}=${value}` : name))

/** A phrase for each part of the policy. */
export function describePolicy({ scaling = {}, retention, tiering = {}, tags }: StreamPolicy) {
  const { segments, eventsPerSecond, bytesPerSecond, segmentsMin = 1 } = scaling
  const target = eventsPerSecond
    ? `${format.count(eventsPerSecond)} events/s`
    : format.byteRate(bytesPerSecond)
  const most = either(retention?.ageMsMax, retention?.bytesMax)
  const { archiveAfterMs = TIMES.hours, keepLocalMs } = tiering
  const local = keepLocalMs === undefined ? 'while there is space' : `for ${format.duration(keepLocalMs)}`
  return {
    scaling: segments
      ? `Fixed, ${format.plural(segments, 'segment')}`
      : `Automatic, ${target} per segment${segmentsMin > 1 ? `, at least ${segmentsMin} segments` : ''}`,
    retention: retention
      ? `Keeps ${either(retention.ageMs, retention.bytes)}${most && `, and up to ${most} for groups`}`
      : 'Keeps all events',
    tiering:
      archiveAfterMs === 'never'
        ? 'Never archived'
        : `Archived within ${format.duration(archiveAfterMs)}, local ${local}`,
    tags: tagLines(tags).join(', ') || 'None',
  }
}

/** The fields of a policy, and the parts of it that the user has changed. */
export function usePolicyForm(initial: StreamPolicy, hasArchive: boolean) {
  const [edits, setEdits] = useState<StreamPolicy>({})
  const edit = (part: StreamPolicy) => setEdits({ ...edits, ...part })
  const policy = { ...initial, ...edits }
  const { scaling = { bytesPerSecond: SCALINGS.bytesPerSecond.usual }, retention, tiering } = policy
  const modes = Object.keys(SCALINGS) as Mode[]
  const mode = modes.find((one) => one in scaling) ?? 'segments'
  const retain = (limits: StreamPolicy['retention']) => {
    const next = { ...retention, ...limits }
    const { ageMs, bytes } = next
    // A maximum is valid only with its limit.
    edit({
      retention:
        ageMs || bytes
          ? { ...next, ageMsMax: ageMs && next.ageMsMax, bytesMax: bytes && next.bytesMax }
          : null,
    })
  }
  const setTags = (text: string) => {
    const pairs = text
      .split('\n')
      .filter((line) => line.trim())
      .map((line) => line.trim().split('='))
    edit({ tags: Object.fromEntries(pairs.map(([name, ...value]) => [name, value.join('=')])) })
  }
  // A new stream gets the server's `--retention`.
  const unlimited = initial.scaling ? 'No limit' : 'Default'
  const isNever = tiering?.archiveAfterMs === 'never'
  const fields = (
    <>
      <div className="fields">
        <Field label="Scaling">
          <select
            value={mode}
            onChange={({ target }) =>
              edit({ scaling: { [target.value]: SCALINGS[target.value as Mode].usual } })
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
          value={scaling[mode]}
          onChange={(value) => edit({ scaling: { ...scaling, [mode]: value } })}
        />
      </div>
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
      <Field label="Tags" hint="One per line, as name=value">
        <textarea
          rows={2}
          defaultValue={tagLines(initial.tags).join('\n')}
          onChange={({ target }) => setTags(target.value)}
        />
      </Field>
    </>
  )
  const changed = (Object.keys(edits) as (keyof StreamPolicy)[]).filter(
    (part) => JSON.stringify(edits[part]) !== JSON.stringify(initial[part] ?? null),
  )
  const changes: StreamPolicy = Object.fromEntries(changed.map((part) => [part, edits[part]]))
  return { fields, changed, changes }
}

interface AmountProps {
  label: string
  /** What an empty field means. Without it, a value is required. */
  blank?: string
  /** The size of each unit, in ascending order. */
  units?: Readonly<Record<string, number>>
  value: number | undefined
  onChange(value: number | undefined): void
}

function Amount({ label, blank, units = {}, value, onChange }: AmountProps) {
  const sizes = Object.values(units)
  const [unit, setUnit] = useState(() =>
    value
      ? (sizes.findLast((size) => value % size === 0) ?? sizes[0] ?? 1)
      : (sizes.findLast((size) => size <= SIZES.GiB) ?? 1),
  )
  const [text, setText] = useState(value === undefined ? '' : String(value / unit))
  const change = (newText: string, newUnit: number) => {
    setText(newText)
    setUnit(newUnit)
    onChange(newText === '' ? undefined : Math.round(Number(newText) * newUnit))
  }
  return (
    <div className="amount">
      <Field label={label}>
        <input
          type="number"
          min={0}
          step="any"
          required={!blank}
          placeholder={blank}
          value={text}
          onChange={({ target }) => change(target.value, unit)}
        />
      </Field>
      {sizes.length > 0 && (
        <select
          aria-label={`Unit of “${label}”`}
          value={unit}
          onChange={({ target }) => change(text, Number(target.value))}
        >
          {Object.entries(units).map(([name, size]) => (
            <option key={name} value={size}>
              {name}
            </option>
          ))}
        </select>
      )}
    </div>
  )
}
