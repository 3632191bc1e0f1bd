/** Installs schemathesis, which generates requests from an OpenAPI document and checks the responses against it. */
import { join } from 'node:path'
import { needPythonPackages } from '../../scripts/harness/programs.ts'

export const SCHEMATHESIS: string = join(import.meta.dirname, 'target/venv/bin/schemathesis')

export function needSchemathesis(): Promise<void> {
  return needPythonPackages(import.meta.dirname)
}
