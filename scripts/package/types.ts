/** Bundles the declarations, so that the package has only the types that its entry points expose. */
import { isAbsolute, join } from 'node:path'
import { build } from 'rolldown'
import { dts } from 'rolldown-plugin-dts'

/** `compiled` has a declaration file for each source file. `entries` are paths below it by the file to write, both without extensions. */
export async function bundleTypes(
  directory: string,
  compiled: string,
  entries: Readonly<Record<string, string>>,
): Promise<void> {
  await build({
    platform: 'node',
    input: Object.fromEntries(
      Object.entries(entries).map(([file, name]) => [file, join(compiled, `${name}.d.ts`)]),
    ),
    cwd: compiled,
    external: (specifier) => !specifier.startsWith('.') && !isAbsolute(specifier),
    treeshake: { moduleSideEffects: false },
    checks: { bundlerTimings: false },
    plugins: [dts({ dtsOnly: true, tsconfig: false, generator: 'oxc' })],
    output: { dir: directory, chunkFileNames: 'types/[name].js', minifyInternalExports: false },
  })
}
