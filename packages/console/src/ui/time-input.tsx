import type { ComponentProps } from 'react'

type TimeInputProps = Omit<ComponentProps<'input'>, 'value' | 'onChange'> & {
  /** In ISO 8601. The field shows it in local time. */
  value: string
  /** Not called while the time is incomplete. */
  onChange(value: string): void
}

export function TimeInput({ value, onChange, ...rest }: TimeInputProps) {
  const date = new Date(value)
  const local = new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toJSON() as string | null
  return (
    <input
      type="datetime-local"
      step={1}
      max="9999-12-31T00:00"
      required
      defaultValue={local?.slice(0, 19)}
      onChange={({ target }) => target.value && onChange(new Date(target.value).toISOString())}
      {...rest}
    />
  )
}
