/** Installs the programs that tests run against: by package name, without root, into a directory that git ignores. */
import { execFileSync, spawnSync } from 'node:child_process'
import { existsSync, globSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { delimiter, join, relative } from 'node:path'
import { Child } from './child.ts'

const INSTALLED = join(import.meta.dirname, '../../.cache/programs')
const INSTALL_MS_MAX = 1_200_000

/** Where a program can come from. The first source that works is used, in this order. */
export interface Sources {
  /** Debian packages. They are only unpacked, so list the libraries that a usual system lacks, too. */
  readonly debian?: readonly string[]
  /** conda-forge packages, such as `prometheus=2.34.0`. Needs micromamba. */
  readonly conda?: readonly string[]
  /** A Go package with its version, or the directory of a Go module. Needs Go. */
  readonly go?: string
}

/** Returns the path of an executable. One that is on the PATH is used as it is. */
export async function needProgram(name: string, sources: Sources): Promise<string> {
  const onPath = findOnPath(name)
  if (onPath !== undefined) return onPath
  const home = join(INSTALLED, name)
  const places = ['bin', 'usr/bin', 'usr/sbin'].map((place) => join(home, place))
  // Written last, so that an interrupted installation is repeated.
  const stamp = join(home, 'installed.json')
  const wanted = JSON.stringify([sources, ...filesOf(sources.go)])
  if (existsSync(stamp) && readFileSync(stamp, 'utf8') === wanted) return find(name, places)!
  const failures: string[] = []
  for (const [tool, install] of installersOf(sources, home)) {
    try {
      if (spawnSync(tool, ['--help'], { stdio: 'ignore' }).error !== undefined)
        throw new Error(`${tool} is not on the PATH`)
      console.log(`installing ${name} with ${tool}`)
      rmSync(home, { recursive: true, force: true })
      mkdirSync(INSTALLED, { recursive: true })
      await install()
      const path = find(name, places)
      if (path === undefined) throw new Error(`${tool} installed no executable of that name`)
      writeFileSync(stamp, wanted)
      return path
    } catch (error) {
      failures.push((error as Error).message)
    }
  }
  throw new Error(`Cannot install ${name}. Put it on the PATH, or fix one of these:\n${failures.join('\n')}`)
}

/** Unpacks Debian packages, with the dependencies that this system lacks. Returns their root directory. */
export async function needDebianTree(name: string, packages: readonly string[]): Promise<string> {
  const home = join(INSTALLED, name)
  const stamp = join(home, 'installed.json')
  if (existsSync(stamp) && readFileSync(stamp, 'utf8') === JSON.stringify(packages)) return home
  console.log(`installing ${name} with apt-get`)
  const simulate = [...aptOptions(), 'install', '--simulate', '--no-install-recommends', ...packages]
  const lacking = execFileSync('apt-get', simulate, { encoding: 'utf8' }).match(/(?<=^Inst )\S+/gm) ?? []
  rmSync(home, { recursive: true, force: true })
  await unpackDebian([...new Set([...packages, ...lacking])], home)
  writeFileSync(stamp, JSON.stringify(packages))
  return home
}

/** Installs conda-forge packages that belong together, such as a Python and its libraries. Returns their root directory. */
export async function needCondaTree(name: string, packages: readonly string[]): Promise<string> {
  const home = join(INSTALLED, name)
  const stamp = join(home, 'installed.json')
  if (existsSync(stamp) && readFileSync(stamp, 'utf8') === JSON.stringify(packages)) return home
  console.log(`installing ${name} with micromamba`)
  rmSync(home, { recursive: true, force: true })
  mkdirSync(INSTALLED, { recursive: true })
  await installConda(packages, home)
  writeFileSync(stamp, JSON.stringify(packages))
  return home
}

function installConda(packages: readonly string[], home: string): Promise<void> {
  const create = ['create', '--yes', '--prefix', home, '--override-channels', '--channel', 'conda-forge']
  return run('micromamba', [...create, ...packages], INSTALLED)
}

/** The `LD_LIBRARY_PATH` for programs that were unpacked into this directory. */
export function librariesOf(home: string): string {
  return globSync(join(home, '{usr/,}lib/*-linux-gnu{,/pulseaudio}')).join(delimiter)
}

/** Returns the first of these executables that is on the PATH. */
export function findOnPath(...names: readonly string[]): string | undefined {
  const directories = (process.env['PATH'] ?? '').split(delimiter)
  return names.map((name) => find(name, directories)).find((path) => path !== undefined)
}

/** A directory has a `.python-version` if one of its libraries has no build for the newest Python. */
function pythonOf(project: string): string {
  const file = join(project, '.python-version')
  return `python${existsSync(file) ? readFileSync(file, 'utf8').trim() : '3.15'}`
}

/** Installs the `requirements.txt` of a directory into its `target/venv`, unless that is up to date. */
export function needPythonPackages(project: string, python: string = pythonOf(project)): Promise<void> {
  return installOnce(project, 'requirements.txt', 'target/venv', async () => {
    await run(python, ['-m', 'venv', 'target/venv'], project)
    const pip = ['-m', 'pip', 'install', '-q', '--only-binary', ':all:', '-r', 'requirements.txt']
    await run(join(project, 'target/venv/bin/python'), pip, project)
  })
}

/** Installs the dependencies in the `package.json` of a directory, unless they are up to date. */
export function needNodePackages(project: string): Promise<void> {
  const args = ['install', '--prefix', '.', '--no-package-lock', '--ignore-scripts', '--no-audit']
  return installOnce(project, 'package.json', 'node_modules', () => run('npm', args, project))
}

async function installOnce(
  project: string,
  list: string,
  into: string,
  install: () => Promise<void>,
): Promise<void> {
  const wanted = readFileSync(join(project, list), 'utf8')
  const stamp = join(project, into, 'installed')
  if (existsSync(stamp) && readFileSync(stamp, 'utf8') === wanted) return
  console.log(`installing ${relative('.', join(project, list))}`)
  rmSync(join(project, into), { recursive: true, force: true })
  await install()
  writeFileSync(stamp, wanted)
}

function* installersOf(sources: Sources, home: string): Generator<[tool: string, () => Promise<void>]> {
  const { debian, conda, go } = sources
  if (debian !== undefined) yield ['apt-get', () => unpackDebian(debian, home)]
  if (conda !== undefined) yield ['micromamba', () => installConda(conda, home)]
  if (go === undefined) return
  const [cwd, target] = existsSync(go) ? [go, '.'] : [INSTALLED, go]
  yield ['go', () => run('go', ['install', target], cwd, { GOBIN: join(home, 'bin') })]
}

/** Options with which apt-get uses package lists of its own, fetched now. The system's may be missing or out of date. */
export function aptOptions(): string[] {
  const lists = join(INSTALLED, 'apt-lists')
  mkdirSync(join(lists, 'partial'), { recursive: true })
  const options = [`Dir::State::Lists=${lists}`, 'Dir::Cache::pkgcache=', 'Dir::Cache::srcpkgcache='].flatMap(
    (one) => ['-o', one],
  )
  const { status, stderr } = spawnSync('apt-get', [...options, 'update'], { encoding: 'utf8' })
  if (status !== 0) throw new Error(`apt-get update failed: ${stderr}`)
  return options
}

/** Installing a package needs root, and can start a service. */
async function unpackDebian(packages: readonly string[], home: string): Promise<void> {
  mkdirSync(home)
  await run('apt-get', [...aptOptions(), 'download', ...packages], home)
  for (const archive of readdirSync(home)) {
    await run('dpkg', ['--extract', archive, '.'], home)
    rmSync(join(home, archive))
  }
}

/** The sources of a Go module, so that a change to them rebuilds it. */
function filesOf(module: string | undefined): string[] {
  if (module === undefined || !existsSync(module)) return []
  return readdirSync(module).map((file) => readFileSync(join(module, file), 'utf8'))
}

function find(name: string, directories: readonly string[]): string | undefined {
  return directories.map((directory) => join(directory, name)).find((path) => existsSync(path))
}

function run(command: string, args: string[], cwd: string, env?: Record<string, string>): Promise<void> {
  return new Child({ name: command, command, args, cwd, env }).finish(INSTALL_MS_MAX)
}
