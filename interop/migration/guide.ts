/** Runs the commands of docs/guide/from-kafka.md as they are written there. */
import { strictEqual } from 'node:assert/strict'
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { Child, type ChildOptions } from '../../scripts/harness/child.ts'
import { blocksOf } from '../../scripts/snippets.ts'
import { CONNECT_PROJECT } from '../kafka/clients.ts'
import { MILLRACE } from '../server.ts'
import { KAFKA_PROJECT } from '../servers/kafka.ts'
import { needJq } from './source.ts'

const COMMAND_MS_MAX = 600_000

const java = (project: string, main: string): string =>
  `exec java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dorg.slf4j.simpleLogger.defaultLogLevel=warn -cp '${project}/target/lib/*' org.apache.kafka.${main}`

/** Maven has Kafka's classes, but not the scripts that start them. */
const SCRIPTS = {
  'connect-mirror-maker.sh': java(CONNECT_PROJECT, 'connect.mirror.MirrorMaker'),
  'kafka-acls.sh': java(KAFKA_PROJECT, 'tools.AclCommand'),
  'kafka-configs.sh': java(KAFKA_PROJECT, 'tools.ConfigCommand'),
  'kafka-console-consumer.sh': java(KAFKA_PROJECT, 'tools.consumer.ConsoleConsumer'),
  'kafka-consumer-groups.sh': java(KAFKA_PROJECT, 'tools.consumer.group.ConsumerGroupCommand'),
  'kafka-get-offsets.sh': java(KAFKA_PROJECT, 'tools.GetOffsetShell'),
  'kafka-topics.sh': java(KAFKA_PROJECT, 'tools.TopicCommand'),
  npx: `shift; exec '${process.execPath}' '${MILLRACE}'`,
}

type Variables = Readonly<Record<string, string>>

export interface Guide {
  /** Runs the block that contains the text, and resolves with the lines of its stdout. Rejects if a command fails. */
  run(text: string, variables?: Variables): Promise<string[]>
  startMirrorMaker(onLog: (line: string) => void): Child
}

export function blockWith(text: string, language = 'sh no-run'): string {
  const blocks = blocksOf('docs/guide/from-kafka.md', language).filter((block) => block.includes(text))
  strictEqual(blocks.length, 1, `the guide has one block with '${text}'`)
  return blocks[0]!
}

export async function openGuide(cwd: string, variables: Variables): Promise<Guide> {
  const bin = join(cwd, 'bin')
  mkdirSync(bin)
  for (const [name, command] of Object.entries(SCRIPTS))
    writeFileSync(join(bin, name), `#!/bin/sh\n${command} "$@"\n`, { mode: 0o755 })
  const PATH = `${bin}:${process.env['PATH']}:${dirname(await needJq())}`
  const start = (name: string, script: string, options: Partial<ChildOptions>): Child => {
    const env = { PATH, ...variables, ...options.env }
    return new Child({
      name,
      command: 'bash',
      args: ['-euo', 'pipefail', '-c', script],
      cwd,
      ...options,
      env,
    })
  }
  return {
    async run(text, env) {
      const lines: string[] = []
      await start(text, blockWith(text), { env, onLine: (line) => lines.push(line) }).finish(COMMAND_MS_MAX)
      return lines
    },
    startMirrorMaker: (onLog) =>
      start('MirrorMaker', `exec ${blockWith('connect-mirror-maker.sh')}`, {
        onLine: onLog,
        onErrorLine: onLog,
      }),
  }
}
