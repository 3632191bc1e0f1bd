/** Bundles the declarations, so that the package has only the types that its entry points expose. */
import { isAbsolute, join } from 'node:path'
import { build, type Plugin } from 'rolldown'
import { dts } from 'rolldown-plugin-dts'

/** Our additions to Fastify's types are internal, and would change the types of an application's own Fastify. */
const withoutAugmentations: Plugin = {
  name: 'without-augmentations',
  transform: (code) => code.replaceAll(/^declare module ['"][^]*?^}$/gm, ''),
}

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
    plugins: [withoutAugmentations, dts({ dtsOnly: true, tsconfig: false, generator: 'oxc' })],
    output: { dir: directory, chunkFileNames: 'types/[name].js', minifyInternalExports: false },
  })
}
