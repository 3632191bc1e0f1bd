/** The loads in Java. The caller builds `PROJECT` with `buildJava`. */
import { join } from 'node:path'
import { type Command, javaIn } from '../../scripts/harness/java.ts'

/** The loads with Pravega's client. */
export const PROJECT: string = join(import.meta.dirname, '../java')

/** Large enough for all events in flight. The size is fixed, since a growing heap would show in the results. */
export const LOAD_HEAP: readonly string[] = ['-Xms1g', '-Xmx1g']

/** The program that runs a load with Pravega's client. */
export function javaCommand(args: readonly string[]): Command {
  return javaIn(PROJECT, [...LOAD_HEAP, 'millrace.bench.Bench', ...args])
}
