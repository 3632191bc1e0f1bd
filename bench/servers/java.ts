/** Programs in Java, from projects that `buildJava` has built. */
import { join } from 'node:path'

/** The loads with Pravega's client. */
export const PROJECT: string = join(import.meta.dirname, '../java')

/** Large enough for all events in flight. The size is fixed, since a growing heap would show in the results. */
export const LOAD_HEAP: readonly string[] = ['-Xms1g', '-Xmx1g']

export interface Command {
  readonly command: string
  readonly args: readonly string[]
}

/** `args` are those of `java`: options, the class, and its own arguments. */
export function javaIn(project: string, args: readonly string[]): Command {
  const classpath = `${join(project, 'target/classes')}:${join(project, 'target/lib')}/*`
  return { command: 'java', args: ['-cp', classpath, ...args] }
}

/** The program that runs a load with Pravega's client. */
export function javaCommand(args: readonly string[]): Command {
  return javaIn(PROJECT, [...LOAD_HEAP, 'millrace.bench.Bench', ...args])
}
