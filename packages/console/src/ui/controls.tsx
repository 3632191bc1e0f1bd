/** Buttons and fields. Plain `input`, `select` and `textarea` elements are styled too. */
import { type ComponentProps, type ReactNode, useEffect, useId, useState } from 'react'
import { Icon } from './icon.tsx'

type ButtonProps = ComponentProps<'button'> & { kind?: 'plain' | 'primary' | 'danger' | 'quiet' }

export function Button({ kind = 'plain', ...rest }: ButtonProps) {
  return <button type="button" className={`button ${kind}`} {...rest} />
}

/** Labels the one control in `children`. */
export function Field({ label, hint, children }: { label: string; hint?: ReactNode; children: ReactNode }) {
  return (
    <label className="field">
      <span>{label}</span>
      {children}
      {hint && <small>{hint}</small>}
    </label>
  )
}

/** The key `/` moves the focus here. */
export function Search({
  label,
  value,
  onChange,
}: {
  label: string
  value: string
  onChange(value: string): void
}) {
  return (
    <div className="search">
      <Icon name="search" />
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        spellCheck={false}
        value={value}
        onChange={(event) => onChange(event.target.value)}
      />
      <kbd aria-hidden>/</kbd>
    </div>
  )
}

interface ChoiceProps<T extends string> {
  label: string
  /** Labels by value. */
  options: Readonly<Record<NoInfer<T>, string>>
  value: T
  onChange(value: NoInfer<T>): void
}

/** A few exclusive options, side by side. */
export function Choice<T extends string>({ label, options, value, onChange }: ChoiceProps<T>) {
  const name = useId()
  return (
    <div className="choice" role="radiogroup" aria-label={label}>
      {(Object.keys(options) as T[]).map((option) => (
        <label key={option}>
          <input type="radio" name={name} checked={option === value} onChange={() => onChange(option)} />
          {options[option]}
        </label>
      ))}
    </div>
  )
}

/** The value once it has stopped changing, so that typing does not send a request per key. */
export function useSettled<T extends string | number | undefined>(value: T): T {
  const [settled, setSettled] = useState(value)
  useEffect(() => {
    const timer = setTimeout(() => setSettled(value), 200)
    return () => clearTimeout(timer)
  }, [value])
  return settled
}
