/** Reads the same backlogs with Pravega's Java client, Flink and Spark. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Child } from '../../../interop/child.ts'
import { buildJava } from '../../../interop/java.ts'
import { toArguments } from '../../clients/workload.ts'
import type { Options } from '../../options.ts'
import { ownProgram } from '../../program.ts'
import { type Results } from '../../results.ts'
import { ROOT, temporaryDirectory } from '../../servers/directories.ts'
import { javaIn, PROJECT } from '../../servers/java.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const MS_MAX = 900_000
const SEGMENTS = 4
const THREADS = 2
const JVM = ['-Xms2g', '-Xmx2g', '--add-opens=java.base/sun.nio.ch=ALL-UNNAMED']
/** The number of events is given for each second of `--measure`. */
const BACKLOGS = [
  { name: '100 B', eventBytes: 100, events: 1_000_000 },
  { name: '1 KiB', eventBytes: 1024, events: 200_000 },
] as const
const READERS = ['Java client', 'Flink', 'Spark'] as const
type Reader = (typeof READERS)[number]

export async function measureConnectors(results: Results, options: Options): Promise<void> {
  using classes = temporaryDirectory('connectors')
  const programs = await build(classes.path)
  await using server = await MillraceServer.start()
  const { uri } = server
  const backlogs = BACKLOGS.map((backlog) => ({
    ...backlog,
    stream: `backlog-${backlog.eventBytes}`,
    events: Math.ceil((backlog.events * options.measureMs) / 1000),
    rates: { 'Java client': [], Flink: [], Spark: [] } as Record<Reader, number[]>,
  }))
  for (const { stream, eventBytes, events } of backlogs) {
    const values = { checkout: ROOT, uri, scope: 'bench', stream, eventBytes, events, segments: SEGMENTS }
    await using fill = ownProgram('clients/fill.ts', toArguments(values))
    await fill.finish(MS_MAX)
  }
  // The first read warms up the JVM.
  const reads = [backlogs[0]!, ...backlogs]
  for (let pair = 0; pair < options.pairs; pair++)
    for (const reader of pair % 2 === 0 ? READERS : READERS.toReversed()) {
      console.log(`measuring ${reader}, pair ${pair + 1} of ${options.pairs}`)
      const args = [
        ...JVM,
        ...programs[reader],
        uri,
        `${THREADS}`,
        ...reads.map(({ stream }) => `bench/${stream}`),
      ]
      await using child = new Child({ name: reader, command: 'java', args, cwd: classes.path })
      for (const [nth, { events, eventBytes, rates }] of reads.entries()) {
        const { bytes, ms } = await child.event('read', MS_MAX)
        if (bytes !== events * eventBytes)
          throw new Error(`${reader} read ${bytes} of ${events * eventBytes} bytes`)
        if (nth > 0) rates[reader].push(bytes / 1000 / Number(ms))
      }
      await child.finish(MS_MAX)
    }
  const add = results.figuresOf('connectors')
  for (const { name, rates } of backlogs) {
    for (const reader of READERS) add(`${name}, ${reader}`, 'MB/s', rates[reader])
    for (const reader of READERS.slice(1)) {
      const ratios = rates[reader].map((rate, pair) => rate / rates['Java client'][pair]!)
      add(`${name}, ${reader} to the Java client`, '', ratios)
    }
  }
}

/** Returns the class path and the main class of each reader. The engines are those of the connectors' tests. */
async function build(classes: string): Promise<Record<Reader, readonly string[]>> {
  const run = (command: string, ...args: string[]): Promise<void> =>
    new Child({ name: command, command, args, cwd: join(ROOT, 'connectors') }).finish(MS_MAX)
  const compile = async (engine: string): Promise<string[]> => {
    const libraries = readFileSync(
      join(ROOT, 'connectors/tests', engine.toLowerCase(), 'target/classpath'),
      'utf8',
    )
    const source = join(ROOT, `bench/connectors/${engine}Backlog.java`)
    await run('javac', '-proc:none', '-nowarn', '-cp', libraries, '-d', classes, source)
    return ['-cp', `${classes}:${libraries}`, `${engine}Backlog`]
  }
  await buildJava(PROJECT)
  const goals = [
    'package',
    '-Dmaven.test.skip',
    'dependency:build-classpath',
    '-Dmdep.outputFile=target/classpath',
  ]
  await run('mvn', '-q', '-B', '--projects', 'tests/flink,tests/spark', '--also-make', ...goals)
  return {
    'Java client': javaIn(PROJECT, ['millrace.bench.ReadBacklog']).args,
    Flink: await compile('Flink'),
    Spark: await compile('Spark'),
  }
}
