/** Builds and runs the programs that use Pravega's Java client. */
import { spawnSync } from 'node:child_process'
import { existsSync, globSync, statSync, utimesSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Child, type ChildOptions } from './child.ts'

const PROJECT = join(import.meta.dirname, 'java')
const GOALS = [
  'compile',
  'dependency:copy-dependencies',
  '-DincludeScope=runtime',
  '-DoutputDirectory=target/lib',
]
const BUILD_MS_MAX = 600_000
/** The client swallows an OutOfMemoryError, and can then hang as if the server did not respond. */
const OPTIONS = ['-XX:+ExitOnOutOfMemoryError', '-XX:TieredStopAtLevel=1']
/** By default the client has as many threads as the machine has cores, too few for several pending checkpoints. */
const CLIENT_THREADS = '-Dpravega.client.internal.threadpool.size=8'

function missingPrograms(): string[] {
  return ['java', 'mvn'].filter((name) => spawnSync(name, ['-version'], { stdio: 'ignore' }).status !== 0)
}

/** Compiles a Maven project, unless no source has changed since the last time. */
export async function buildJava(project: string): Promise<void> {
  const built = join(project, 'target/built')
  const sources = globSync('{pom.xml,src/**/*.java}', { cwd: project }).map((file) => join(project, file))
  const begunAt = new Date()
  const newest = Math.max(...sources.map((file) => statSync(file).mtimeMs))
  if (existsSync(built) && statSync(built).mtimeMs >= newest) return
  console.log('building the Java programs')
  const args = ['-q', '-B', ...GOALS]
  await new Child({ name: 'mvn', command: 'mvn', args, cwd: project }).finish(BUILD_MS_MAX)
  writeFileSync(built, '')
  // A source that was changed while Maven ran is compiled the next time.
  utimesSync(built, begunAt, begunAt)
}

/** Exits with status 2 if Java or Maven is missing. */
export function needMaven(jdk = 11): void {
  const missing = missingPrograms()
  if (missing.length > 0) {
    console.error(
      `${missing.join(' and ')}: not found on the PATH. A JDK of ${jdk} or newer and Maven are needed.`,
    )
    process.exit(2)
  }
}

/** Builds the programs, or another Maven project. */
export async function needJava(project: string = PROJECT): Promise<void> {
  needMaven()
  await buildJava(project)
}

interface JavaOptions extends Pick<ChildOptions, 'env' | 'onLine' | 'onErrorLine'> {
  /** For latency measurements: the serial collector needs less memory, but pauses for 100 ms and more. */
  readonly shortPauses?: boolean
  readonly heapGiB?: number
  /** The directory of another Maven project. */
  readonly project?: string
}

/** `main` is a class of the package `millrace.interop`, or a qualified name. */
export function startJava(
  main: string,
  args: readonly string[],
  { shortPauses = false, heapGiB = 1, project = PROJECT, ...options }: JavaOptions = {},
): Child {
  const collector = shortPauses ? '-XX:+UseG1GC' : '-XX:+UseSerialGC'
  const classpath = `${join(project, 'target/classes')}:${join(project, 'target/lib')}/*`
  return new Child({
    name: main,
    command: 'java',
    args: [
      ...OPTIONS,
      `-Xmx${heapGiB}g`,
      collector,
      CLIENT_THREADS,
      '-cp',
      classpath,
      main.includes('.') ? main : `millrace.interop.${main}`,
      ...args,
    ],
    ...options,
  })
}
