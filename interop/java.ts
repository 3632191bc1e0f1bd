/** Builds and runs the programs that use Pravega's Java client. */
import { join } from 'node:path'
import { Child, type ChildOptions } from '../scripts/harness/child.ts'
import { buildJava, javaIn, needMaven } from '../scripts/harness/java.ts'

const PROJECT = join(import.meta.dirname, 'java')
/** The client swallows an OutOfMemoryError, and can then hang as if the server did not respond. */
const OPTIONS = ['-XX:+ExitOnOutOfMemoryError', '-XX:TieredStopAtLevel=1']
/** By default the client has as many threads as the machine has cores, too few for several pending checkpoints. */
const CLIENT_THREADS = '-Dpravega.client.internal.threadpool.size=8'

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
  const className = main.includes('.') ? main : `millrace.interop.${main}`
  const vmOptions = [...OPTIONS, `-Xmx${heapGiB}g`, collector, CLIENT_THREADS]
  return new Child({ name: main, ...javaIn(project, [...vmOptions, className, ...args]), ...options })
}
