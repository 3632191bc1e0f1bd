/** The labels of a time axis. */
import { clock, day } from './format.ts'

const DAY_MS = 86_400_000
/** Each is at most twice the one before. */
const STEPS_MS = [
  1, 2, 3, 5, 10, 15, 30, 60, 120, 180, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200,
]
  .map((seconds) => seconds * 1000)
  .concat([1, 2, 4, 7, 14, 28, 56, 91, 182, 364].map((days) => days * DAY_MS))
/** In pixels. A label closer to the right edge would be cut off. */
const EDGE = 26
const SPACE = 80

/** Round local times on an axis of `width` pixels. A narrow axis has them closer together, so that it has at least two. */
export function timeTicks(
  fromMs: number,
  untilMs: number,
  width: number,
): { timeMs: number; label: string }[] {
  const msPerPixel = (untilMs - fromMs) / width
  const leastMs = Math.min(SPACE, (width - EDGE) / 4) * msPerPixel
  const stepMs = STEPS_MS.find((ms) => ms >= leastMs) ?? STEPS_MS.at(-1)!
  const zoneMs = new Date(untilMs).getTimezoneOffset() * 60_000
  const firstMs = Math.ceil((fromMs - zoneMs) / stepMs) * stepMs + zoneMs
  const length = width > EDGE ? Math.ceil((untilMs - EDGE * msPerPixel - firstMs) / stepMs) : 0
  return Array.from({ length }, (_, nth) => {
    const timeMs = firstMs + nth * stepMs
    const isMidnight = (timeMs - zoneMs) % DAY_MS === 0
    return { timeMs, label: isMidnight ? day(timeMs) : clock(timeMs).slice(0, stepMs < 60_000 ? 8 : 5) }
  })
}
