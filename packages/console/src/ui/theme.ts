/** The theme follows the system, unless the user has chosen one. */
import { useSyncExternalStore } from 'react'

type Theme = 'light' | 'dark'

const KEY = 'millrace-theme'
const system = matchMedia('(prefers-color-scheme: dark)')
const listeners = new Set<() => void>()
const preferred = (): Theme => (system.matches ? 'dark' : 'light')
const root = document.documentElement.dataset

function apply(): void {
  root['theme'] = localStorage.getItem(KEY) ?? preferred()
  for (const listener of listeners) listener()
}
apply()
system.addEventListener('change', apply)

/** Choosing the system's theme follows the system again. */
export function setTheme(theme: Theme): void {
  if (theme === preferred()) localStorage.removeItem(KEY)
  else localStorage.setItem(KEY, theme)
  apply()
}

function subscribe(listener: () => void): () => void {
  listeners.add(listener)
  return () => listeners.delete(listener)
}

export const useTheme = () => useSyncExternalStore(subscribe, () => root['theme'] as Theme)

/** The value of a CSS variable such as `accent`, for drawing on a canvas. */
export const token = (name: string) =>
  getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim()
