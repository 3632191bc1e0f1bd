/** `millrace schema`: the versions of a stream's schema. */
import { readFile } from 'node:fs/promises'
import { extname } from 'node:path'
import { Command, InvalidArgumentError, Option } from 'commander'
import { EncodingError, textOfFile } from '../../base/parsing/strict-decoder.ts'
import { parseStreamName } from '../../client/metadata/stream-name.ts'
import type { Subject } from '../../client/registry/subject.ts'
import { COMPATIBILITY_LEVELS, type CompatibilityLevel } from '../../protocol/controller/registry.ts'
import {
  type Schema,
  type SchemaReference,
  type SchemaType,
  subjectOf,
} from '../../protocol/admin/schemas.ts'
import { CommandError, Exit } from '../exit.ts'
import { encodingOption } from './input/options.ts'
import { ENCODING_ADVICE } from './input/problems.ts'
import { withStore } from '../session.ts'
import { showInLine, showTable } from '../show.ts'
import type { Terminal } from '../terminal.ts'
import { parsePositiveInteger } from '../units.ts'
import { addImportVerb } from './schema-import.ts'
import { addVerb, type VerbOptions } from './verbs.ts'

const HELP = `
Examples:
  millrace schema add shop/orders order.avsc
  millrace schema check shop/orders order.avsc
  millrace schema add shop/money --subject money.proto
  millrace schema add shop/payments payment.proto --reference money.proto=money:1
  millrace schema show shop/orders 1
  millrace schema import shop http://old-registry:8081`

const TYPES: Readonly<Record<string, SchemaType>> = { '.avsc': 'AVRO', '.json': 'JSON', '.proto': 'PROTOBUF' }

interface Options extends VerbOptions {
  readonly subject?: boolean
  readonly type?: string
  readonly encoding?: string
  readonly reference?: readonly SchemaReference[]
  readonly compatibility?: string
  readonly lenient?: boolean
}

export function schemaCommand(terminal: Terminal): Command {
  const command = new Command('schema')
    .description("add, check, list, show and import the versions of a stream's schema")
    .addHelpText('after', HELP)
  const verb = (name: string, args: readonly string[], description: string): Command =>
    addVerb(command, name, ['<stream>', ...args], description).option(
      '--subject',
      'the name is scope/subject, for a subject that belongs to no stream',
    )

  addFileOptions(verb('add', ['<file>'], 'register a schema as a new version, unless it is one already'))
    .addOption(levelOption("set the subject's compatibility level first"))
    .option('--lenient', 'from now on, let JSON objects gain and lose optional properties')
    .action(async (name: string, file: string, options: Options) => {
      const schema = await readSchema(file, options)
      const added = await withSubject(name, options, async (subject) => {
        const { lenient } = options
        const level = levelOf(options) ?? (lenient === true ? await subject.compatibility() : undefined)
        if (level !== undefined) {
          await subject.setCompatibility(level, { lenient })
          terminal.note(`The compatibility of ${name} is now ${level}${lenient === true ? ', lenient' : ''}`)
        }
        return subject.add(schema)
      })
      const { subject, version, id, guid } = added
      const text = `${file} is version ${version} of ${subject}, with the id ${id}`
      await terminal.result(options, { subject, version, id, guid }, text)
    })

  addFileOptions(verb('check', ['<file>'], 'exit with status 1 if `add` would refuse a schema')).action(
    async (name: string, file: string, options: Options) => {
      const schema = await readSchema(file, options)
      const problems = await withSubject(name, options, async (subject) => {
        const found = await subject.check(schema)
        if (found.length === 0 && (await subject.list()).length === 0)
          terminal.note(`${name} has no versions, so nothing was compared. Check its name`)
        return found
      })
      const compatible = problems.length === 0
      const lines = problems.map(({ path, reason }) => (path === '' ? reason : `${path}: ${reason}`))
      const text = compatible ? `${file} is compatible with ${name}` : lines.map(showInLine).join('\n')
      await terminal.result(options, { compatible, problems }, text)
      if (!compatible) throw new CommandError(Exit.failed, `${file} is not compatible with ${name}`)
    },
  )

  verb('list', [], 'list the versions').action((name: string, options: Options) =>
    withSubject(name, options, async (subject) => {
      const versions = await subject.list()
      if (options.json === true) {
        for (const version of versions) await terminal.json(version)
        return
      }
      const rows = versions.map(({ version, id, schemaType, references }) => [
        String(version),
        String(id),
        schemaType,
        references.map((one) => `${one.name}=${one.subject}:${one.version}`).join(' '),
      ])
      if (rows.length > 0) await terminal.line(showTable([['VERSION', 'ID', 'TYPE', 'REFERENCES'], ...rows]))
      else terminal.note(`${name} has no schema`)
      terminal.note(`Compatibility: ${await subject.compatibility()}`)
    }),
  )

  verb('show', [], 'print a version')
    .argument('[version]', 'its number (default: the latest)', (text) =>
      text === 'latest' ? text : parsePositiveInteger(text),
    )
    .action(async (name: string, version: number | 'latest' | undefined, options: Options) => {
      const shown = await withSubject(name, options, (subject) => subject.show(version))
      await terminal.result(options, shown, shown.schema.trimEnd())
    })

  addImportVerb(command, terminal)
  return command
}

function addFileOptions(verb: Command): Command {
  return verb
    .addOption(encodingOption())
    .addOption(
      new Option('--type <type>', 'the format (default: by the extension .avsc, .json or .proto)').choices(
        Object.values(TYPES).map((type) => type.toLowerCase()),
      ),
    )
    .option(
      '--reference <name=subject:version>',
      'a schema that this one uses, by its type name, $ref or import; may be repeated',
      addReference,
    )
}

function levelOption(description: string): Option {
  return new Option('--compatibility <level>', description).choices(
    COMPATIBILITY_LEVELS.map((level) => level.toLowerCase()),
  )
}

function levelOf({ compatibility }: Options): CompatibilityLevel | undefined {
  return compatibility?.toUpperCase() as CompatibilityLevel | undefined
}

function addReference(text: string, earlier: readonly SchemaReference[] = []): SchemaReference[] {
  const [, name, subject, version] = /^(.+)=(.+):([1-9]\d*)$/.exec(text) ?? []
  if (name === undefined || subject === undefined)
    throw new InvalidArgumentError('Expected NAME=SUBJECT:VERSION, such as money.proto=money:1.')
  return [...earlier, { name, subject, version: Number(version) }]
}

async function readSchema(file: string, { type, reference = [], encoding }: Options): Promise<Schema> {
  const schemaType = (type?.toUpperCase() as SchemaType | undefined) ?? TYPES[extname(file).toLowerCase()]
  if (schemaType === undefined)
    throw new CommandError(Exit.usage, `The name of ${file} does not tell its format. Add --type`)
  try {
    const schema = textOfFile(await readFile(file), { encoding, advice: ENCODING_ADVICE })
    return { schemaType, schema, references: reference }
  } catch (error) {
    if (!(error instanceof EncodingError)) throw error
    throw new CommandError(Exit.failed, `Cannot read ${file}: ${error.message}`)
  }
}

function withSubject<R>(name: string, options: Options, use: (subject: Subject) => Promise<R>): Promise<R> {
  // A subject can have names that a stream cannot.
  if (options.subject !== true) parseStreamName(name)
  const subject = options.subject === true ? name : subjectOf(name)
  return withStore(options, (store) => use(store.subject(subject)))
}
