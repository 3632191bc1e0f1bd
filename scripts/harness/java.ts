/** Builds Maven projects, and runs their programs. */
import { spawnSync } from 'node:child_process'
import { existsSync, globSync, statSync, utimesSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Child } from './child.ts'

const GOALS = [
  'compile',
  'dependency:copy-dependencies',
  '-DincludeScope=runtime',
  '-DoutputDirectory=target/lib',
]
const BUILD_MS_MAX = 600_000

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
export function needMaven(): void {
  const missing = missingPrograms()
  if (missing.length > 0) {
    console.error(`${missing.join(' and ')}: not found on the PATH. JDK 25 and Maven 3.10 are needed.`)
    process.exit(2)
  }
}

export interface Command {
  readonly command: string
  readonly args: readonly string[]
}

/** `args` are those of `java`: options, the class, and its own arguments. */
export function javaIn(project: string, args: readonly string[]): Command {
  const classpath = `${join(project, 'target/classes')}:${join(project, 'target/lib')}/*`
  return { command: 'java', args: ['-cp', classpath, ...args] }
}
