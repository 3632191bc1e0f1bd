/** `millrace schema import`: copies a registry that has Confluent's REST API, and keeps its ids. */
import type { Command } from 'commander'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { Agents } from '../../base/node/agents.ts'
import { getJson } from '../../base/node/fetch-json.ts'
import type { SchemaVersion } from '../../protocol/admin/schemas.ts'
import {
  type CompatibilityLevel,
  isEmpty,
  type SchemaSettingsChange,
} from '../../protocol/controller/registry.ts'
import { parseRegistryError } from '../../protocol/controller/rejection.ts'
import type { ControllerService } from '../../protocol/controller/service.ts'
import { CommandError, Exit } from '../exit.ts'
import { readSecretFile } from '../secrets.ts'
import { withController } from '../session.ts'
import type { Terminal } from '../terminal.ts'
import { addVerb, type VerbOptions } from './verbs.ts'
import { showInLine } from '../show.ts'

const SUBJECTS_AT_ONCE = 8
const REQUEST_MS_MAX = 60_000

interface Version extends Omit<SchemaVersion, 'guid'> {
  readonly guid?: string
  readonly isDeleted: boolean
  readonly ruleSet?: object | null
  readonly metadata?: object | null
}

interface Registry {
  readonly versions: readonly Version[]
  /** By subject. Those of the registry itself have the key `undefined`. */
  readonly settings: ReadonlyMap<string | undefined, SchemaSettingsChange>
}

interface Config {
  readonly compatibilityLevel?: CompatibilityLevel
  readonly compatibilityPolicy?: 'STRICT' | 'LENIENT'
}

interface Refusal extends Pick<Version, 'subject' | 'version'> {
  readonly reason: string
}

/** Resolves with `ifAbsent`, if that is given, for the status 404. */
type Get = <T>(path: string, ifAbsent?: T) => Promise<T>

export function addImportVerb(noun: Command, terminal: Terminal): void {
  addVerb(noun, 'import', ['<scope>', '<url>'], "copy a registry with Confluent's REST API, and keep its ids")
    .option('--login-file <file>', 'a file that contains USER:PASSWORD for that registry')
    .action(async (scope: string, url: string, options: VerbOptions & { readonly loginFile?: string }) => {
      const login = options.loginFile && readSecretFile('--login-file', options.loginFile).trim()
      const agents = new Agents()
      const registry = await readRegistry(getterOf(agents, url, login)).finally(() => agents.close())
      const refused = await withController(options, (controller) => importInto(controller, scope, registry))
      const imported = registry.versions.length - refused.length
      const lines = [
        ...refused.map(({ subject, version, reason }) => `${subject}, version ${version}: ${reason}`),
        `Imported ${imported} of ${registry.versions.length} versions into ${scope}`,
      ]
      await terminal.result(options, { imported, refused }, lines.map(showInLine).join('\n'))
      if (refused.length > 0)
        throw new CommandError(
          Exit.failed,
          `The import is incomplete, so the registry of ${scope} stays in the mode IMPORT and assigns no ids. Fix the listed versions and run it again, or send DELETE /registry/${scope}/mode`,
        )
    })
}

function getterOf(agents: Agents, base: string, login: string | undefined): Get {
  if (!/^https?:\/\/[^@?#]+$/.test(base) || !URL.canParse(base))
    throw new CommandError(
      Exit.usage,
      'Expected a URL such as http://registry:8081. For a login, use --login-file',
    )
  try {
    agents.agentFor(new URL(base))
  } catch (cause) {
    throw new CommandError(Exit.usage, (cause as Error).message, { cause })
  }
  const headers = login ? { authorization: `Basic ${Buffer.from(login).toString('base64')}` } : {}
  return async <T>(path: string, ifAbsent?: T) => {
    const url = base.replace(/\/$/, '') + path
    try {
      return (await getJson(agents, url, {
        headers,
        ifAbsent,
        signal: AbortSignal.timeout(REQUEST_MS_MAX),
      })) as T
    } catch (error) {
      const advice = 'Nothing was imported. Check the URL and --login-file'
      throw new CommandError(Exit.failed, `${(error as Error).message}. ${advice}`, { cause: error })
    }
  }
}

async function readRegistry(get: Get): Promise<Registry> {
  const subjects = await get<string[]>('/subjects?deleted=true')
  if (!Array.isArray(subjects))
    throw new CommandError(Exit.failed, "The registry's /subjects is not a list. Check the URL")
  const settings = new Map<string | undefined, SchemaSettingsChange>()
  const readSettings = async (path: string, subject?: string): Promise<void> => {
    const { compatibilityLevel, compatibilityPolicy } = await get<Config>(path, {})
    if (compatibilityLevel ?? compatibilityPolicy)
      settings.set(subject, { compatibility: compatibilityLevel, compatibilityPolicy })
  }
  await readSettings('/config')
  const bySubject = await mapInParallel(subjects, SUBJECTS_AT_ONCE, async (subject) => {
    await readSettings(`/config/${encodeURIComponent(subject)}`, subject)
    const path = `/subjects/${encodeURIComponent(subject)}/versions`
    // In this order, a version that is added meanwhile does not look deleted.
    const all = await get<number[]>(`${path}?deleted=true`)
    const live = await get<number[]>(path, [])
    return mapInParallel(all, 1, async (version): Promise<Version> => {
      const found = await get<Version>(`${path}/${version}?deleted=true`)
      const [schemaType, references] = [found.schemaType ?? 'AVRO', found.references ?? []]
      return { ...found, subject, version, schemaType, references, isDeleted: !live.includes(version) }
    })
  })
  return { versions: referencesFirst(bySubject.flat()), settings }
}

/** The order of the ids is not enough: a subject can share an old id, and an earlier import can have chosen any. */
function referencesFirst(versions: readonly Version[]): Version[] {
  const keyOf = ({ subject, version }: Pick<Version, 'subject' | 'version'>): string =>
    `${version} ${subject}`
  const waiting = new Map(versions.map((one) => [keyOf(one), one]))
  const take = (key: string): Version[] => {
    const one = waiting.get(key)
    waiting.delete(key)
    return one === undefined ? [] : [...one.references.map(keyOf).flatMap(take), one]
  }
  return versions
    .toSorted((a, b) => a.id - b.id)
    .map(keyOf)
    .flatMap(take)
}

async function importInto(
  controller: ControllerService,
  scope: string,
  { versions, settings }: Registry,
): Promise<Refusal[]> {
  const refused: Refusal[] = []
  const attempt = ({ subject, version }: Version, call: Promise<unknown>): Promise<unknown> =>
    call.catch((error: unknown) => {
      const reason = parseRegistryError(error)?.text
      if (reason === undefined) throw error
      refused.push({ subject, version, reason })
    })
  const { mode = null } = (await controller.getSchemaSettings({ scope })).own
  const begin = (): Promise<unknown> =>
    controller.updateSchemaSettings({ scope, mode: 'IMPORT', force: true })
  // Creating the scope needs a further permission.
  await begin().catch(async (error: unknown) => {
    if (parseRegistryError(error)?.code !== 404) throw error
    await controller.createScope({ scope })
    await begin()
  })
  // An incomplete import stays in the mode IMPORT, so that no client takes an id that is still to come.
  const stored: Version[] = []
  for (const one of versions) {
    const { subject, version, id, schemaType, schema, references } = one
    const kept = {
      guid: one.guid?.toLowerCase(),
      metadata: isEmpty(one.metadata) ? undefined : JSON.stringify(one.metadata),
    }
    const request = { scope, subject, version, id, schemaType, schema, references, ...kept }
    if (!isEmpty(one.ruleSet))
      refused.push({ subject, version, reason: 'The registry does not support data rules' })
    else if (await attempt(one, controller.registerSchema(request))) stored.push(one)
  }
  for (const one of stored.filter(({ isDeleted }) => isDeleted).toReversed())
    await attempt(one, controller.deleteSchemas({ scope, subject: one.subject, version: one.version }))
  for (const subject of new Set([undefined, ...stored.map((one) => one.subject)]))
    if (settings.has(subject))
      await controller.updateSchemaSettings({ scope, subject, ...settings.get(subject) })
  if (refused.length === 0)
    await controller.updateSchemaSettings({ scope, mode: mode === 'IMPORT' ? null : mode })
  return refused
}
