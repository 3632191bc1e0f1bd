/** Writes one alert when a device that has reported in one minute does not report in the next. */
import type { Store } from 'millrace'
import { readingsIn } from './readings.ts'

const PERIOD_MS = 60_000
const GRACE_MS = 10_000

export async function alertOnSilence(store: Store, signal: AbortSignal): Promise<void> {
  const checks = store.stream<{ device: string; at: number; isAnswer: boolean }>('iot/checks', {
    key: (check) => check.device,
    time: (check) => new Date(check.at),
    create: { retention: { ageMs: 7 * 86_400_000 } },
  })
  const alerts = store.stream<{ device: string; silentFrom: string }>('iot/alerts', { create: {} })
  const group = readingsIn(store).group('checks')

  const checking = group.process(
    ({ value: reading }, step) => {
      const { device } = reading
      const at = new Date(reading.at).getTime()
      if (Number.isNaN(at)) return
      step.write(checks, { device, at, isAnswer: false })
      step.write(checks, { device, at: at - PERIOD_MS, isAnswer: true })
    },
    { signal },
  )
  const alerting = checks.group('silence').windows({
    sizeMs: PERIOD_MS,
    graceMs: PERIOD_MS + GRACE_MS,
    initial: false,
    add: (isAnswered, { value }) => isAnswered || value.isAnswer,
    onClose: ({ key, end, value: isAnswered }, step) => {
      if (!isAnswered) step.write(alerts, { device: key, silentFrom: end.toISOString() })
    },
    onUncounted: () => {}, // A late answer comes after its alert.
    signal,
  })
  await Promise.all([checking, alerting])
}
