import { useState } from 'react'
import { Field } from './controls.tsx'

export const TIMES = { seconds: 1000, minutes: 60_000, hours: 3_600_000, days: 86_400_000 }
export const SIZES = { KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 }
export const RATES = { 'KiB/s': 2 ** 10, 'MiB/s': 2 ** 20 }

interface AmountProps {
  label: string
  /** What an empty field means. Without it, a value is required. */
  blank?: string
  /** The size of each unit, in ascending order. */
  units?: Readonly<Record<string, number>>
  value: number | undefined
  onChange(value: number | undefined): void
}

/** A number with a choice of units. */
export function Amount({ label, blank, units = {}, value, onChange }: AmountProps) {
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
