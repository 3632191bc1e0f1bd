/** Installs and runs a Python with DuckDB, pandas and Polars. */
import { join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { needCondaTree } from '../../scripts/harness/programs.ts'

/** PyPI has no build of the extension by DuckDB's makers. */
const PACKAGES = [
  'python=3.13',
  'python-duckdb=1.5.1',
  'duckdb-extension-httpfs=1.5.1',
  'pandas=3.0.6',
  'polars=1.44.2',
  'pyarrow=25.0.0',
]

export function needDataframes(): Promise<string> {
  return needCondaTree('dataframes', PACKAGES)
}

/** Resolves with the program's output. Rejects if it fails. */
export async function runPython(
  source: string,
  cwd: string,
  env: Readonly<Record<string, string>> = {},
): Promise<string> {
  const home = await needDataframes()
  // Otherwise DuckDB downloads its extension. The build of conda-forge has no signature.
  const prelude = `import duckdb
duckdb.set_default_connection(duckdb.connect(config={
  'autoinstall_known_extensions': False,
  'allow_unsigned_extensions': True,
  'extension_directory': ${JSON.stringify(join(home, 'duckdb/extensions'))},
}))
duckdb.sql('SET enable_progress_bar = false')
`
  const lines: string[] = []
  const command = join(home, 'bin/python')
  const onLine = (line: string): void => void lines.push(`${line}\n`)
  await new Child({ name: 'python', command, args: ['-c', prelude + source], cwd, env, onLine }).finish(
    300_000,
  )
  return lines.join('')
}
