/** Runs the `sh` blocks of the README and the guide, as one script per page. Needs bash, so it is not in `npm test`. */
import { test } from 'node:test'
import { withDirectory } from '../interop/server.ts'
import { runCommands } from './guide-shell.ts'
import { blocksOf, PAGES } from './snippets.ts'

for (const page of PAGES) {
  const commands = blocksOf(page, 'sh').join('')
  if (commands === '') continue
  test(`docs: the commands in ${page} succeed, except those marked as refused`, () =>
    withDirectory((cwd) => runCommands(commands, cwd)))
}
