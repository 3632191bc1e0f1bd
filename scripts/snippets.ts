/** Extracts the code blocks of the README and the guide, so that tests can run them. */
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from './jobs.ts'

export const PAGES: readonly string[] = [
  'README.md',
  ...globSync('docs/guide/*.md', { cwd: ROOT }).toSorted(),
]

export function blocksOf(page: string, language: string): string[] {
  const text = readFileSync(join(ROOT, page), 'utf8')
  return [...text.matchAll(/^```(.*)\n([\s\S]*?)^```$/gm)].flatMap(([, kind, block]) =>
    kind === language ? [block ?? ''] : [],
  )
}
