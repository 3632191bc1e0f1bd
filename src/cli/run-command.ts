/** Finds the command in the arguments, runs it, and turns the outcome into an exit status. */
import { Command, CommanderError, type OutputConfiguration } from 'commander'
import { CommandError, Exit, explain } from './exit.ts'
import type { Terminal } from './terminal.ts'
import { isDatabaseUrl } from '../base/object-store.ts'
import { looksSecret, notAPath } from '../base/parsing/redact.ts'
import { VERSION } from '../base/version.ts'
import { withSuggestion } from './synonyms.ts'
import { withSegmentNumbers } from '../protocol/admin/segment-numbers.ts'

interface Entry {
  readonly summary: string
  readonly usage?: string
  load(): Promise<(terminal: Terminal) => Command>
}

/** By their heading in the help. Only the requested command is loaded, because loading takes most of the time of a short command. */
export const COMMANDS: Readonly<Record<string, Readonly<Record<string, Entry>>>> = {
  'Get started': {
    demo: {
      summary: 'run a temporary server with sample load, to explore in the console',
      load: async () => (await import('./commands/demo/demo.ts')).demoCommand,
    },
    serve: {
      summary: 'run a server, or a node of a cluster',
      load: async () => (await import('./commands/serve/serve.ts')).serveCommand,
    },
    write: {
      summary: 'write each line of stdin to a stream',
      load: async () => (await import('./commands/write.ts')).writeCommand,
    },
    read: {
      summary: 'print the events of a stream',
      load: async () => (await import('./commands/read.ts')).readCommand,
    },
    top: {
      summary: 'show streams and groups by rate and lag, live',
      load: async () => (await import('./commands/top/top.ts')).topCommand,
    },
  },
  'Manage data': {
    stream: {
      summary: 'create, list, describe, change and delete streams',
      load: async () => (await import('./commands/stream.ts')).streamCommand,
    },
    scope: {
      summary: 'manage scopes and their quotas',
      load: async () => (await import('./commands/scope.ts')).scopeCommand,
    },
    group: {
      summary: 'create, list, describe and delete reader groups',
      load: async () => (await import('./commands/group.ts')).groupCommand,
    },
    queue: {
      summary: 'manage work queues, and skip, retry or redrive their jobs',
      load: async () => (await import('./commands/queue/queue.ts')).queueCommand,
    },
    schedule: {
      summary: 'list schedules with their last and next ticks',
      load: async () => (await import('./commands/queue/schedule.ts')).scheduleCommand,
    },
    table: {
      summary: 'read, write, list and delete key-value tables',
      load: async () => (await import('./commands/table.ts')).tableCommand,
    },
    schema: {
      summary: "add, check, list and show the versions of a stream's schema",
      load: async () => (await import('./commands/schema.ts')).schemaCommand,
    },
    alias: {
      summary: 'point, switch, list and delete second names for streams',
      load: async () => (await import('./commands/alias.ts')).aliasCommand,
    },
    set: {
      summary: 'manage sets of streams, which are read as one',
      load: async () => (await import('./commands/set.ts')).setCommand,
    },
  },
  'Control access': {
    user: {
      summary: 'manage users and their permissions',
      load: async () => (await import('./commands/access/user.ts')).userCommand,
    },
    token: {
      summary: 'add, list and remove API tokens',
      load: async () => (await import('./commands/access/token.ts')).tokenCommand,
    },
    login: {
      summary: 'log in to a server and save the credentials',
      load: async () => (await import('./commands/access/login.ts')).loginCommand,
    },
    logout: {
      summary: 'delete the saved credentials for a server',
      load: async () => (await import('./commands/access/login.ts')).logoutCommand,
    },
    cert: {
      summary: 'create a private CA and certificates for TLS',
      load: async () => (await import('./commands/access/cert.ts')).certCommand,
    },
  },
  Operate: {
    cluster: {
      summary: 'show the state of a cluster, or convert a store into one',
      load: async () => (await import('./commands/cluster/cluster.ts')).clusterCommand,
    },
    mesos: {
      summary: 'run a cluster on Apache Mesos, and scale it with its load',
      load: async () => (await import('./commands/mesos/mesos.ts')).mesosCommand,
    },
    site: {
      summary: 'add, list and remove the stores that this one can mirror',
      load: async () => (await import('./commands/mirror.ts')).siteCommand,
    },
    mirror: {
      summary: 'create, check, promote, rejoin and delete copies of streams from other sites',
      load: async () => (await import('./commands/mirror.ts')).mirrorCommand,
    },
    gateway: {
      summary: 'serve streams as read-only files over NFS and WebHDFS',
      load: async () => (await import('./commands/gateway.ts')).gatewayCommand,
    },
    archive: {
      summary: 'test storage for use as an archive',
      load: async () => (await import('./commands/inspection/archive.ts')).archiveCommand,
    },
    backup: {
      summary: 'back up a store, even while it is in use',
      load: async () => (await import('./commands/recovery/backup.ts')).backupCommand,
    },
    restore: {
      summary: 'create a store from a backup',
      load: async () => (await import('./commands/recovery/restore.ts')).restoreCommand,
    },
    verify: {
      summary: 'check a store, a cluster or a backup for corruption',
      load: async () => (await import('./commands/inspection/verify.ts')).verifyCommand,
    },
    repair: {
      summary: 'list damaged objects, and repair them',
      load: async () => (await import('./commands/recovery/repair.ts')).repairCommand,
    },
    purge: {
      summary: 'remove deleted data from the storage now',
      load: async () => (await import('./commands/purge.ts')).purgeCommand,
    },
    inspect: {
      summary: 'print the log files, checkpoints, segments and tables of a store, a cluster or a backup',
      load: async () => (await import('./commands/inspection/inspect.ts')).inspectCommand,
    },
    upgrade: {
      summary: 'show or upgrade the on-disk format of a store',
      load: async () => (await import('./commands/upgrade.ts')).upgradeCommand,
    },
  },
}

const HELP = `
Start a server and try it:
  millrace serve
  seq 1 1000 | millrace write demo/orders --key-field 1
  millrace read demo/orders --follow

Commands use the server at tcp://127.0.0.1:9090 unless you set --server or MILLRACE_SERVER.
Exit status: 0 success, 1 failure, 2 usage error, 3 server unreachable, 4 not found, 70 a bug in Millrace.`

/** Resolves with the exit status. Never rejects. */
export async function runCommand(args: readonly string[], terminal: Terminal): Promise<number> {
  try {
    const program = await programFor(args, terminal)
    // Commander's `help` takes only one word, so rewrite `help a b` as `a b --help`.
    const isDeep = args[0] === 'help' && args.length > 2
    await program.parseAsync(isDeep ? [...args.slice(1), '--help'] : [...args], { from: 'user' })
    return Exit.ok
  } catch (error) {
    if (error instanceof CommanderError) return error.exitCode === 0 ? Exit.ok : Exit.usage
    // A closed stdout (EPIPE) makes other operations fail too, but is a normal exit.
    if (terminal.outputClosed.aborted && !(error instanceof CommandError)) return Exit.ok
    const { exit, message } = explain(error)
    terminal.failure(
      exit === Exit.usage || error instanceof CommandError ? message : withSegmentNumbers(message),
    )
    return exit
  }
}

async function programFor(args: readonly string[], terminal: Terminal): Promise<Command> {
  const program = new Command('millrace')
    .description('Durable event streams: run a server, and write, read and manage streams')
    .commandsGroup('Get started:')
    .helpCommand('help [command]', 'show help for a command')
    .addHelpText('after', HELP)
    .hook('preAction', (_program, command) => checkPaths(command))
  if (args[0] === '--version' || args[0] === '-V') program.version(VERSION)
  else program.option('-V, --version', 'print the version')
  const wanted = args[0] === 'help' ? args[1] : args[0]
  for (const [heading, commands] of Object.entries(COMMANDS))
    for (const [name, { summary, load }] of Object.entries(commands)) {
      const command = name === wanted ? (await load())(terminal) : new Command(name).description(summary)
      program.addCommand(command.helpGroup(`${heading}:`))
    }
  settle(program, {
    writeOut: (text) => void terminal.write(text).catch(() => undefined),
    writeErr: (text) => terminal.note(text.trimEnd()),
  })
  return program
}

/** An empty environment variable counts as unset. An empty flag is an error: a server could start without its users. */
function checkPaths(command: Command): void {
  for (const [index, argument] of command.registeredArguments.entries()) {
    const path = command.args[index] ?? ''
    // Commands that accept a database say how to name it.
    if (/^(?:dir|directory|file)$/.test(argument.name()) && !isDatabaseUrl(path) && looksSecret(path))
      throw new CommandError(Exit.usage, notAPath(`<${argument.name()}>`))
  }
  for (const option of command.options) {
    const name = option.attributeName()
    if (!/<(?:dir|file)>/i.test(option.flags)) continue
    const path = command.getOptionValue(name) as string | undefined
    const source = command.getOptionValueSource(name)
    if (path === undefined) continue
    if (isDatabaseUrl(path))
      throw new CommandError(Exit.usage, `${option.long} takes a path. Pass a database's URL as --cluster`)
    if (looksSecret(path))
      throw new CommandError(Exit.usage, notAPath(source === 'env' ? option.envVar! : option.long!))
    if (path !== '') continue
    if (source === 'cli')
      throw new CommandError(Exit.usage, `${option.long} is empty. Pass a path, or omit the flag`)
    command.setOptionValueWithSource(name, option.defaultValue, 'default')
  }
}

/** Keeps commander from ending the process and from writing to the terminal directly. This must be set for each command. */
function settle(command: Command, output: OutputConfiguration): void {
  command
    .exitOverride()
    .configureOutput({
      ...output,
      // Commander quotes arguments that it does not understand, such as a server address after a misspelled flag.
      outputError: (text, write) =>
        write(
          withSuggestion(text, command)
            .replace(/(?<=unknown option '[\w-]+)=.*(?=')/s, '')
            .replace(/(?<=password=)[^\s&']*@/gi, '')
            .replace(/(?:(?<=:\/\/)|[^\s'=/:]+:(?!\/\/| )).*@/, ''),
        ),
    })
    .showSuggestionAfterError()
    .showHelpAfterError(`(see millrace ${pathOf(command)}--help)`)
  for (const child of command.commands) settle(child, output)
}

function pathOf(command: Command): string {
  const parent = command.parent
  return parent === null || parent === undefined ? '' : `${pathOf(parent)}${command.name()} `
}
