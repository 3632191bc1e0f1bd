/**
 * `npm run generate [metrics | proto | kafka]`: generates docs/guide/metrics.md from the table of metrics,
 * protocol/controller/gen/ from Controller.proto, and protocol/kafka/gen/ from Kafka's definitions. The results are committed. The first run for `proto` installs the generator into scripts/generate/,
 * separate from the workspace.
 */
import { spawnSync } from 'node:child_process'
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { generateKafkaMessages } from './kafka-messages.ts'
import { METRICS_PAGE, metricsPage } from './metrics-page.ts'

const tools = join(import.meta.dirname, 'generate')

function run(command: string, args: readonly string[]): void {
  const result = spawnSync(command, args, { cwd: tools, stdio: 'inherit' })
  if (result.error !== undefined) throw result.error
  if (result.status !== 0) throw new Error(`${command} ${args.join(' ')} ended with ${result.status}`)
}

const only = process.argv[2]
const wants = (part: string): boolean => (only ?? part) === part
if (wants('kafka')) generateKafkaMessages()
if (wants('metrics')) writeFileSync(METRICS_PAGE, metricsPage())
if (wants('proto')) {
  if (!existsSync(join(tools, 'node_modules'))) run('npm', ['ci', '--no-audit', '--no-fund'])
  run(join('node_modules', '.bin', 'buf'), ['generate'])
}
