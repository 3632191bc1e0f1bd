/** The website's sidebars. That of the guide comes from docs/guide/README.md, the only table of contents. */
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path/posix'
import { ROOT } from '../jobs.ts'
import { routeOf } from './pages.ts'

/** An entry of a sidebar, as VitePress takes it. */
export interface Item {
  readonly text: string
  readonly link?: string
  readonly collapsed?: boolean
  readonly items?: readonly Item[]
}

const ABOUT = [
  'README.md',
  'CHANGELOG.md',
  'SECURITY.md',
  'bench/RESULTS.md',
  'bench/README.md',
  'docs/roadmap.md',
]
const CONTRIBUTE = [
  'CONTRIBUTING.md',
  'ARCHITECTURE.md',
  'docs/dependencies.md',
  'docs/releasing.md',
  'interop/README.md',
  'connectors/README.md',
  'docs/pravega.md',
]

/** The sidebars by the prefix of their pages. */
export function sidebars(api: readonly Item[]): Record<string, readonly Item[]> {
  const guide = sectionsOf(readFileSync(join(ROOT, 'docs/guide/README.md'), 'utf8')).map(
    ({ title, files }, index) => ({ ...section(title, files), collapsed: index > 0 }),
  )
  const project = [
    section('About', ABOUT),
    section('Contribute', CONTRIBUTE),
    section('Stored formats', globSync('docs/formats/*.md', { cwd: ROOT }).toSorted()),
  ]
  return {
    '/api/': api,
    '/project/examples/': guide,
    '/project/': project,
    '/formats/': project,
    '/roadmap': project,
    '/pravega': project,
    '/': guide,
  }
}

/** A page belongs to the section whose list has an item that starts with it, or else to the first section that links to it. */
export function sectionsOf(contents: string): { title: string; files: string[] }[] {
  const ownItems = (text: string): string[] =>
    text.match(/(?<=^(?:-|\d+\.) \[[^\]]+\]\()[^):#]+\.md(?=\))/gm) ?? []
  const placed = new Set(ownItems(contents))
  return contents
    .split(/^## /m)
    .slice(1)
    .map((text) => {
      const links = [...new Set(text.match(/(?<=\]\()[^):#]+\.md/g))].filter(
        (link) => ownItems(text).includes(link) || !placed.has(link),
      )
      for (const link of links) placed.add(link)
      return { title: text.split('\n')[0]!, files: links.map((link) => join('docs/guide', link)) }
    })
}

export function section(text: string, files: readonly string[]): Item {
  const items = files.map((file) => ({
    text: /^# (.+)/m.exec(readFileSync(join(ROOT, file), 'utf8'))![1]!.replaceAll('`', ''),
    link: routeOf(file),
  }))
  return { text, collapsed: false, items }
}
