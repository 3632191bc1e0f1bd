/** Installs the real receivers of metrics. Each function returns the path of an executable. */
import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { needProgram } from '../../scripts/harness/programs.ts'

export function needPrometheus(): Promise<string> {
  return needProgram('prometheus', { debian: ['prometheus'], conda: ['prometheus'] })
}

/** Debian 12 has it in the package of Prometheus, and Debian 13 in one of its own. conda-forge lacks it. */
export async function needPromtool(): Promise<string> {
  const beside = join(dirname(await needPrometheus()), 'promtool')
  return existsSync(beside) ? beside : needProgram('promtool', { debian: ['promtool'] })
}

export function needStatsdExporter(): Promise<string> {
  return needProgram('statsd_exporter', { go: 'github.com/prometheus/statsd_exporter@v0.31.0' })
}

export function needCollector(): Promise<string> {
  return needProgram('otelcol-contrib', { go: join(import.meta.dirname, 'collector') })
}
