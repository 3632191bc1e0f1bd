/** `millrace site` and `millrace mirror`: copies of streams from other sites. */
import { readFileSync } from 'node:fs'
import { Command, Option } from 'commander'
import { textOfFile } from '../../base/parsing/strict-decoder.ts'
import type { Mirror } from '../../client/metadata/mirror.ts'
import { parseControllerUri } from '../../client/wire/controller-uri.ts'
import type { MirrorStatus, Promotion, Rejoining, SiteSettings } from '../../protocol/admin/mirrors.ts'
import { CommandError, Exit } from '../exit.ts'
import { readSecret, readSecretFile } from '../secrets.ts'
import { withStore } from '../session.ts'
import { showAgo, showBytes, showCount, showInLine, showSeconds, showTable } from '../show.ts'
import type { Terminal } from '../terminal.ts'
import { addVerb, type VerbOptions } from './verbs.ts'

interface SiteOptions extends VerbOptions {
  readonly caFile?: string
  readonly tokenFile?: string
  readonly user?: string
  readonly passwordStdin?: boolean
}

interface Options extends VerbOptions {
  readonly from?: string
  readonly groups?: boolean | string[]
  readonly wait?: boolean
  readonly force?: boolean
  readonly withoutQueues?: boolean
}

const POLL_MS = 250

const MIRROR_HELP = `
A name is scope/stream, scope/alias, scope/set, or 'scope/*' for a whole scope. The last three include later streams.

Examples:
  millrace site add eu tls://eu.example.org:9090 --token-file eu.token
  millrace mirror create shop/orders --from eu --wait
  millrace mirror promote shop/orders`

export function siteCommand(terminal: Terminal): Command {
  const command = new Command('site').description('add, list and remove the stores that this one can mirror')
  addVerb(
    command,
    'add',
    ['<site>', '<uri>'],
    'add a Millrace or Pravega store, or replace its address and credentials',
  )
    .option('--ca-file <file>', "CA certificate (PEM) for verifying the site's tls:// address")
    .addOption(
      new Option('--token-file <file>', 'API token for the site').conflicts(['user', 'passwordStdin']),
    )
    .option('--user <name>', 'user at the site; prompts for the password')
    .option('--password-stdin', "read that user's password from stdin")
    .action(async (name: string, address: string, options: SiteOptions) => {
      const { shown, credentials } = parseControllerUri(address)
      const settings = {
        uri: shown,
        ca: options.caFile === undefined ? undefined : readText(options.caFile),
        credentials: (await credentialsOf(terminal, options)) ?? credentials,
      }
      const site = await withStore(options, (store) => store.site(name).add(settings))
      await terminal.result(options, site, `Added the site ${site.name} at ${site.uri}`)
    })
  addVerb(command, 'list', [], 'list the sites').action(async (options: Options) => {
    const sites = await withStore(options, (store) => store.sites())
    if (options.json === true) for (const site of sites) await terminal.json(site)
    else if (sites.length > 0)
      await terminal.line(
        showTable([['SITE', 'ADDRESS', 'KIND'], ...sites.map((one) => [one.name, one.uri, one.kind])]),
      )
    for (const { name } of sites.filter(({ isSuspended }) => isSuspended === true))
      terminal.note(
        `Site ${name} is suspended, because this store is a restored backup or a copy. To resume, add it again`,
      )
  })
  addVerb(command, 'remove', ['<site>'], 'remove a site that no mirror uses').action(
    async (site: string, options: Options) => {
      if (!(await withStore(options, (store) => store.site(site).remove())))
        throw new CommandError(Exit.notFound, `There is no site ${site}`)
      await terminal.result(options, { site, removed: true }, `Removed the site ${site}`)
    },
  )
  return command
}

async function credentialsOf(terminal: Terminal, options: SiteOptions): Promise<SiteSettings['credentials']> {
  const { tokenFile, user, passwordStdin: fromInput } = options
  if (tokenFile !== undefined) return { token: readSecretFile('--token-file', tokenFile) }
  if (user !== undefined)
    return {
      user,
      password: await readSecret(terminal, { question: `Password of ${user} at the site: `, fromInput }),
    }
  if (fromInput === true) throw new CommandError(Exit.usage, '--password-stdin needs --user')
  return undefined
}

function readText(path: string): string {
  try {
    return textOfFile(readFileSync(path))
  } catch (error) {
    throw new CommandError(Exit.usage, `Cannot read ${path}: ${(error as Error).message}`, { cause: error })
  }
}

export function mirrorCommand(terminal: Terminal): Command {
  const command = new Command('mirror')
    .description('create, check, promote, rejoin and delete copies of streams from other sites')
    .addHelpText('after', MIRROR_HELP)
  const onMirror =
    (run: (mirror: Mirror, options: Options) => Promise<void>) =>
    (name: string, options: Options): Promise<void> =>
      withStore(options, (store) => run(store.mirror(name), options))

  addVerb(command, 'create', ['<name>'], 'start to copy a stream, an alias, a set or a scope from a site')
    .requiredOption('--from <site>', 'the site that has the source')
    .option('--groups <names>', 'copy only the positions of these groups, separated by commas', (text) =>
      text.split(','),
    )
    .option('--no-groups', 'do not copy the positions of groups')
    .option('--wait', 'wait until the first copy is complete')
    .action(
      onMirror(async (mirror, options) => {
        const from = options.from!
        const created = await mirror.create({ from, groups: options.groups })
        if (options.wait === true) await withProgress(terminal, mirror, firstCopy(mirror))
        const text = `${created ? 'Created the' : 'There already is a'} mirror ${mirror.name} from ${from}`
        await terminal.result(options, { mirror: mirror.name, created }, text)
      }),
    )
  addVerb(command, 'status', ['[name]'], 'show the state and the lag of mirrors').action(
    async (name: string | undefined, options: Options) => {
      const all = await withStore(options, (store) =>
        name === undefined ? store.mirrors() : store.mirror(name).status(),
      )
      if (all.length === 0 && name !== undefined)
        throw new CommandError(Exit.notFound, `There is no mirror ${name}`)
      if (options.json === true) for (const status of all) await terminal.json(status)
      else if (all.length > 0) await terminal.line(showStatuses(all))
    },
  )
  addVerb(command, 'promote', ['<name>'], 'make a mirror writable, and its source read-only')
    .option('--force', 'do not ask the source; the events that have not arrived will be missing')
    .option('--without-queues', 'give up the queues and their progress at both sites')
    .option('--yes', 'skip the confirmation prompt of --force')
    .action(
      onMirror(async (mirror, options) => {
        const { force = false, yes = false, withoutQueues } = options
        if (force)
          await terminal.confirm(`Promote ${mirror.name} without the events that have not arrived?`, yes)
        for (const one of await withProgress(terminal, mirror, mirror.promote({ force, withoutQueues })))
          await terminal.result(
            options,
            one,
            [
              showPromotion(one),
              ...showPaused(one),
              ...(one.warning ? [`Warning: ${one.warning}`] : []),
            ].join('\n'),
          )
      }),
    )
  addVerb(
    command,
    'rejoin',
    ['<name>'],
    'make the old source a mirror, after a forced promotion at another site',
  )
    .option('--from <site>', 'the site that was promoted')
    .option('--force', 'allow deleting older events that the site has truncated')
    .action(
      onMirror(async (mirror, options) => {
        const { from, force } = options
        for (const one of await withProgress(terminal, mirror, mirror.rejoin({ from, force })))
          await terminal.result(options, one, showRejoining(one))
      }),
    )
  addVerb(command, 'delete', ['<name>'], 'stop copying, and delete the local copies')
    .option('--force', 'also if a stopped mirror may have the only copy of events')
    .option('--yes', 'skip the confirmation prompt')
    .action(
      onMirror(async (mirror, options) => {
        await terminal.confirm(`Delete the mirror ${mirror.name} with all its events?`, options.yes === true)
        const streams = await mirror.delete({ force: options.force })
        const text = `Deleted the mirror ${mirror.name} with ${showCount(streams.length, 'stream')}`
        await terminal.result(options, { mirror: mirror.name, streams }, text)
      }),
    )
  return command
}

async function firstCopy(mirror: Mirror): Promise<void> {
  for (;;) {
    const all = await mirror.status()
    const stopped = all.find(({ state }) => state === 'stopped')
    if (stopped)
      throw new CommandError(Exit.failed, `The mirror ${stopped.name} has stopped: ${stopped.reason}`)
    if (all.every(({ state }) => state === 'following')) return
    await new Promise((resolve) => setTimeout(resolve, POLL_MS))
  }
}

/** On a terminal, shows what is left to copy until the work ends. */
async function withProgress<T>(terminal: Terminal, mirror: Mirror, work: Promise<T>): Promise<T> {
  if (!terminal.watched) return work
  const ended = new AbortController()
  const show = async (): Promise<void> => {
    const all = await mirror.status({ signal: ended.signal })
    const bytes = all.reduce((sum, { lagBytes = 0 }) => sum + lagBytes, 0)
    const reason = all.find((status) => status.reason !== undefined)?.reason
    if (!ended.signal.aborted)
      terminal.progress(showInLine(reason ?? `${mirror.name}: ${showBytes(bytes)} left to copy`).slice(0, 79))
  }
  const timer = setInterval(() => void show().catch(() => undefined), POLL_MS)
  try {
    return await work
  } finally {
    ended.abort()
    clearInterval(timer)
    terminal.endProgress()
  }
}

function showStatuses(all: readonly MirrorStatus[]): string {
  const rows = all.map(({ name, site, state, lagBytes, lagMs, lastContactAgoMs }) => [
    name,
    site,
    state,
    lagBytes === undefined ? '-' : showBytes(lagBytes),
    lagMs === undefined ? '-' : showSeconds(lagMs),
    lastContactAgoMs === undefined ? 'none' : showAgo(lastContactAgoMs),
  ])
  const reasons = all.flatMap(({ name, reason }) => (reason === undefined ? [] : `${name}: ${reason}`))
  const warnings = all.flatMap(({ name, warning }) =>
    warning === undefined ? [] : `Warning: ${name}: ${warning}`,
  )
  const table = showTable([['STREAM', 'SOURCE', 'STATE', 'LAG', 'BEHIND', 'LAST CONTACT'], ...rows], {
    right: [3, 4],
  })
  return [table, ...[...reasons, ...warnings].map(showInLine)].join('\n')
}

const OLD_SOURCE: Readonly<Record<NonNullable<Promotion['source']>, string>> = {
  mirror: 'The old source now mirrors it',
  'read-only':
    'The old source is read-only. To make it a mirror, add this site there and run `millrace mirror rejoin`',
  sealed: 'The old source is sealed',
  unchanged: 'Run `millrace mirror rejoin` at the old source when it is back',
}

function showPromotion(promotion: Promotion): string {
  const { name, term, source, isFenced, unfencedReason, missingBytes, missingMs } = promotion
  const fencing = isFenced
    ? 'The old source is fenced. Run `millrace mirror rejoin` there'
    : `The old source is NOT fenced, and may still accept writes: ${unfencedReason}. Stop its writers. ${OLD_SOURCE.unchanged}`
  if (source === undefined)
    return `${name} has already been promoted, to term ${term}${isFenced === undefined ? '' : `. ${fencing}`}`
  if (isFenced === undefined) return `Promoted ${name} to term ${term}. ${OLD_SOURCE[source]}`
  const period =
    missingMs === undefined ? 'Events of any age' : `Events of the last ${showSeconds(missingMs)}`
  const amount = missingBytes ? `, at least ${showBytes(missingBytes)}` : ''
  return `Promoted ${name} to term ${term}. ${period} may be missing${amount}. ${fencing}`
}

function showPaused({ pausedQueues = [] }: Promotion): string[] {
  return pausedQueues.map(({ name, mayRepeat }) => {
    const jobs = mayRepeat === undefined ? 'Later jobs' : `Up to ${showCount(mayRepeat, 'job')}`
    return `The queue ${name} is paused at its oldest unfinished job. ${jobs} may run again. To continue, run \`millrace queue resume ${name}\``
  })
}

function showRejoining({ name, site, unreplicated }: Rejoining): string {
  const rescued =
    unreplicated &&
    `. ${unreplicated.stream} has ${showCount(unreplicated.events, 'event')} that ${site} lacks`
  return `${name} is now a mirror from ${site}${rescued ?? ''}`
}
