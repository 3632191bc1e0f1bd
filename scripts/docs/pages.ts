/** Copies the repository's Markdown to where VitePress reads it, and adapts its links to the website. */
import { existsSync, globSync, mkdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { basename, dirname, extname, join } from 'node:path/posix'
import { ROOT } from '../jobs.ts'
import { blocksOf } from '../snippets.ts'
import { PAGES } from './tools.ts'

/** The website has these documents, and those that they link to. */
const DOCUMENTS = ['*.md', 'docs/**/*.md', 'packages/*/README.md', 'bench/*.md']
const IMAGE = /\.(png|svg)$/
/** Users copy these files, so each that a document links to gets a page. */
const LISTING = /^(examples|deploy)\/|^LICENSE$/
/** Code comes first, so that brackets in code are not taken for a link. */
const CODE_OR_LINK =
  /^ *```[^]*?^ *```|`[^`]+`|\[((?:`[^`]+`|[^[\]`])*)\]\((?![a-z]+:)([^)#\s]+)(#[^)\s]*)?\)/gm

/** The path of a file's page on the website, without the extension. */
export function routeOf(file: string): string {
  if (file === 'README.md') return '/project/overview'
  const optional = /^packages\/([^/]+)\/README\.md$/.exec(file)?.[1]
  if (optional !== undefined) return `/api/${optional}`
  const path = file.startsWith('docs/') ? file.slice('docs'.length) : `/project/${file}`
  return path
    .replace(/README\.md$/, 'index')
    .replace(/\.md$/, '')
    .replaceAll('.', '-')
    .toLowerCase()
}

/** Returns the files that it has used. Throws if a link names a missing file. */
export function writePages(sourceUrl: string | undefined): ReadonlySet<string> {
  const files = new Set(globSync(DOCUMENTS, { cwd: ROOT }))
  for (const file of files) {
    const content = readFileSync(join(ROOT, file))
    if (IMAGE.test(file)) writePage(`images/${file}`, content)
    else if (!file.endsWith('.md')) writePage(`${routeOf(file)}.md`, listing(file, String(content)))
    else {
      const { text, linked } = adaptLinks(file, String(content), sourceUrl)
      for (const target of linked) files.add(target)
      writePage(`${routeOf(file)}.md`, text)
    }
  }
  const home = readFileSync(join(ROOT, 'website/home.md'), 'utf8')
  const example = `\`\`\`ts\n${blocksOf('README.md', 'ts')[0]!.trim()}\n\`\`\``
  writePage(
    'index.md',
    home.replace("<!-- the README's first example -->", () => example),
  )
  writePage('public/icon.svg', readFileSync(join(ROOT, 'packages/console/public/icon.svg')))
  return files.add('website/home.md')
}

/** `linked` has the files that the website needs for the links in `text` to work. */
export function adaptLinks(
  file: string,
  markdown: string,
  sourceUrl?: string,
): { text: string; linked: string[] } {
  const linked: string[] = []
  const adapt = (whole: string, label: string, link: string | undefined, anchor = ''): string => {
    if (link === undefined) return whole
    let target = join(dirname(file), link)
    if (!existsSync(join(ROOT, target))) throw new Error(`${file} links to ${link}, which does not exist`)
    if (existsSync(join(ROOT, target, 'README.md'))) target = join(target, 'README.md')
    const isListing = LISTING.test(target) && statSync(join(ROOT, target)).isFile()
    if (IMAGE.test(target) || target.endsWith('.md') || isListing) {
      linked.push(target)
      return `[${label}](${IMAGE.test(target) ? `/images/${target}` : `${routeOf(target)}.md${anchor}`})`
    }
    if (sourceUrl !== undefined) return `[${label}](${sourceUrl.replace(/\/$/, '')}/${target}${anchor})`
    return label.includes(basename(target)) ? `\`${target}\`` : `${label} (\`${target}\`)`
  }
  return { text: markdown.replaceAll(CODE_OR_LINK, adapt), linked }
}

function listing(file: string, code: string): string {
  const language = /^\.(tsx?|js|html|json|yaml)$/.exec(extname(file))?.[1] ?? 'text'
  const fence = '````'
  return `---\naside: false\nprev: false\nnext: false\n---\n\n# ${file}\n\n${fence}${language}\n${code}${fence}\n`
}

/** Leaves an unchanged file alone, so that the server reloads only the edited page. */
export function writePage(name: string, content: string | Buffer): void {
  const path = join(PAGES, name)
  if (existsSync(path) && readFileSync(path).equals(Buffer.from(content))) return
  mkdirSync(dirname(path), { recursive: true })
  writeFileSync(path, content)
}
