/** Runs the `sh` blocks of the README and the guide, as one script per page. Needs bash, so it is not in `npm test`. */
import { test } from 'node:test'
import { blocksOf, PAGES } from '../../scripts/snippets.ts'
import { withDirectory } from '../server.ts'
import { runCommands } from './guide-shell.ts'

for (const page of PAGES) {
  const commands = blocksOf(page, 'sh').join('')
  if (commands === '') continue
  test(`docs: the commands in ${page} succeed, except those marked as refused`, () =>
    withDirectory((cwd) => runCommands(commands, cwd)))
}
