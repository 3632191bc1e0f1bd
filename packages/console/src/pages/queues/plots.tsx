/** The rates and timings of a queue's last 10 minutes. */
import { QUEUE_HISTORY, type QueueSample } from '../../api/types.ts'
import { Card, format, Plot } from '../../ui/index.ts'

export function Plots({ history }: { history: readonly QueueSample[] }) {
  const timesMs = history.map(({ timeMs }) => timeMs)
  const line = (label: string, name: keyof QueueSample) => ({
    label,
    values: history.map((one) => one[name]),
  })
  const plots = [
    [
      'Rates',
      format.rate,
      [line('Completed', 'completed'), line('Errors', 'errors'), line('Failed', 'failed')],
    ],
    ['Waiting time', format.duration, [line('Mean', 'waitMeanMs'), line('Longest', 'waitMaxMs')]],
    ['Run time', format.duration, [line('Mean', 'runMeanMs'), line('Longest', 'runMaxMs')]],
  ] as const
  return (
    <div className="queue-plots">
      {plots.map(([label, show, series]) => (
        <Card key={label} title={label}>
          <Plot
            label={label}
            timesMs={timesMs}
            intervalMs={QUEUE_HISTORY.intervalMs}
            format={show}
            series={series}
          />
        </Card>
      ))}
    </div>
  )
}
