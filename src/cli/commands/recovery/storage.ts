/** The options by which a command finds the storage of a cluster. They are those of `millrace serve`. */
import { existsSync } from 'node:fs'
import { quoted } from '../../../base/shell.ts'
import { readFile } from 'node:fs/promises'
import { type Command, InvalidArgumentError, Option } from 'commander'
import { isDatabaseUrl, withoutPassword } from '../../../base/object-store.ts'
import { textOfFile } from '../../../base/parsing/strict-decoder.ts'
import { GAP_OFFSETS } from '../../../protocol/era.ts'
import { readConfig, SETTINGS } from '../../../server/config.ts'
import type { ServerOptions } from '../../../server/server.ts'
import { CommandError, Exit } from '../../exit.ts'
import { addS3Options, type S3Flags } from '../../s3-options.ts'
import { parsePositiveInteger } from '../../units.ts'
import { clusterOptionsOf } from '../serve/serve-cluster.ts'

const KEYS = [
  'cluster',
  'archive',
  'bookkeeperQuorum',
  'bookkeeperTlsCa',
  'bookkeeperTlsCert',
  'bookkeeperTlsKey',
] as const
const HELPS: Partial<Record<(typeof KEYS)[number], string>> = {
  cluster:
    'where the cluster keeps its log: postgres://USER@HOST/DATABASE, archive, or zk://HOST:PORT,.../ledgers',
  archive: 'the archive: a directory, s3://BUCKET/PREFIX, az://... or gs://...',
}

export type StorageFlags = S3Flags & { readonly [Key in (typeof KEYS)[number]]?: string | undefined } & {
  /** `--data` is on the command line. */
  readonly hasDataFlag?: boolean
  readonly acceptAsyncStandby?: true
}

export interface NamedStorage {
  /** Undefined if the database also has the chunks. */
  readonly archive: string | undefined
  readonly cluster: NonNullable<ServerOptions['cluster']>
}

export function addStorageOptions(command: Command): Command {
  for (const key of KEYS) {
    const { flag, argument, help, env } = SETTINGS[key]
    command.addOption(new Option(`${flag} <${argument}>`, `${HELPS[key] ?? help} (${env})`))
  }
  return addS3Options(command)
    .option('--config <file>', 'JSON configuration file of the server (MILLRACE_CONFIG)')
    .on('option:data', () => command.setOptionValue('hasDataFlag', true))
}

/** Undefined for a single server. `--data` wins over a cluster in the environment or the configuration file. */
export function storageOf(flags: StorageFlags): NamedStorage | undefined {
  if (flags.hasDataFlag === true) {
    if (flags.cluster === undefined) return undefined
    throw new CommandError(Exit.usage, '--cluster cannot be combined with --data. Pass only one of them')
  }
  const given = Object.fromEntries(KEYS.map((key) => [key, flags[key]]))
  const config = readConfig({
    flags: { ...given, acceptAsyncStandby: flags.acceptAsyncStandby?.toString() },
    env: process.env,
    file: flags.config,
  })
  const cluster = clusterOptionsOf(config)
  if (cluster === undefined) {
    if (flags.archive === undefined) return undefined
    throw new CommandError(
      Exit.usage,
      '--archive also needs --cluster, with postgres://USER@HOST/DATABASE, archive or zk://HOST:PORT/ledgers. For a single server, pass --data',
    )
  }
  if (config.archive === undefined && !isDatabaseUrl(cluster.backend))
    throw new CommandError(Exit.usage, "--cluster also needs the cluster's archive. Add --archive URL")
  return { archive: config.archive, cluster }
}

/** For the operator, and without a password. `flags` is for a shell, and `notes` belong after a command that has them. */
export function showStorage({ cluster: { backend }, archive }: NamedStorage): {
  readonly cluster: string
  readonly archive: string | undefined
  readonly place: string
  readonly flags: string
  readonly notes: readonly string[]
} {
  const shown = { cluster: withoutPassword(backend), archive: archive && withoutPassword(archive) }
  return {
    ...shown,
    place: [isDatabaseUrl(backend) && shown.cluster, shown.archive].filter(Boolean).join(' with '),
    flags: `--cluster ${quoted(shown.cluster)}${shown.archive === undefined ? '' : ` --archive ${quoted(shown.archive)}`}`,
    notes: passwordNotes(backend, archive),
  }
}

export function passwordNotes(...urls: readonly (string | undefined)[]): string[] {
  return urls.some((url) => url !== undefined && url !== withoutPassword(url))
    ? ["The database's password is not shown. Add it to the URL, or set PGPASSWORD."]
    : []
}

export async function readUsersFile(
  path: string | undefined,
): Promise<{ path: string; text: string } | undefined> {
  if (path === undefined) return undefined
  if (!existsSync(path))
    throw new CommandError(Exit.notFound, `Users file ${path} not found. Nothing was changed`)
  const { parseUsers } = await import('../../../access/users.ts')
  const text = textOfFile(await readFile(path), { advice: `Save ${path} as UTF-8` })
  parseUsers(text, path)
  return { path, text }
}

export function offsetGapOption(): Option {
  const help = 'offsets that each partition skips; more than any has lost (default: 2^30)'
  return new Option('--offset-gap <count>', help).argParser((text) => {
    if (parsePositiveInteger(text) > GAP_OFFSETS)
      throw new InvalidArgumentError(`It can be at most ${GAP_OFFSETS}.`)
    return Number(text)
  })
}
