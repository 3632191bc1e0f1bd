/** Installs and runs the program that uses Confluent's serializers for Python. */
import { join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { needPythonPackages } from '../../scripts/harness/programs.ts'

const PROJECT = join(import.meta.dirname, 'python')
const CASE_MS_MAX = 180_000

export const needSerializers = (): Promise<void> => needPythonPackages(PROJECT)

/** Rejects unless the case passes. */
export function runSerializers(
  args: readonly string[],
  env: Readonly<Record<string, string>>,
): Promise<void> {
  const command = join(PROJECT, 'target/venv/bin/python')
  const program = [join(PROJECT, 'serializers.py'), ...args]
  return new Child({ name: 'serializers.py', command, args: program, env }).finish(CASE_MS_MAX)
}
