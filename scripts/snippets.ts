/** Extracts the code blocks of the README and the guide, so that tests can run them. */
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from './jobs.ts'

export const PAGES: readonly string[] = [
  'README.md',
  ...globSync('docs/guide/*.md', { cwd: ROOT }).toSorted(),
]

export function blocksOf(page: string, language: string): string[] {
  return fencedIn(page).flatMap(({ kind, block }) => (kind === language ? [block] : []))
}

/** The blocks that name a file after their language, such as `ts examples/jobs/worker.ts`. */
export function excerptsOf(page: string): { file: string; block: string }[] {
  return fencedIn(page).flatMap(({ kind, block }) => {
    const file = /^\w+ (\S+\/\S+)$/.exec(kind)?.[1]
    return file === undefined ? [] : [{ file, block }]
  })
}

function fencedIn(page: string): { kind: string; block: string }[] {
  const text = readFileSync(join(ROOT, page), 'utf8')
  return [...text.matchAll(/^```(.*)\n([\s\S]*?)^```$/gm)].map(([, kind = '', block = '']) => ({
    kind,
    block,
  }))
}
