/** `millrace cluster status`. */
import { Command } from 'commander'
import type { ClusterStatus, NodeStatus } from '../../../protocol/admin/cluster-status.ts'
import { CommandError, Exit, unlessUnimplemented } from '../../exit.ts'
import { addServerOption, type ServerOption, withController } from '../../session.ts'
import { showBytes, showCount, showInLine, showNumber, showStandby, showTable } from '../../show.ts'
import type { Terminal } from '../../terminal.ts'
import { parsePositiveInteger } from '../../units.ts'

const HELP = `
Any node answers, also while the cluster has no controller. The command needs view on prn::/.
The exit status is 1 if the cluster has a problem.

Example:
  millrace cluster status --server tcp://node1:9090,node2:9090`

export function statusCommand(terminal: Terminal): Command {
  return addServerOption(new Command('status'))
    .description('show the nodes, their containers and load, and any problems')
    .option('--nodes <count>', 'report a problem if fewer nodes are active', parsePositiveInteger)
    .option('--json', 'print JSON')
    .addHelpText('after', HELP)
    .action(async (options: ServerOption & { readonly nodes?: number; readonly json?: true }) => {
      let status = await withController(options, (controller) =>
        controller.describeCluster({}).then((found) => found.status, unlessUnimplemented),
      )
      if (status === undefined) {
        const text = `${options.data ?? options.server} is a single server, not a Millrace cluster.`
        return terminal.result(options, { isCluster: false }, text)
      }
      const active = status.nodes.filter(({ state }) => state === 'active').length
      if (active < (options.nodes ?? 0))
        status = {
          ...status,
          problems: [`Only ${active} of ${options.nodes} nodes are active`, ...status.problems],
        }
      await terminal.result(options, status, showStatus(status))
      if (status.problems.length > 0)
        throw new CommandError(
          Exit.failed,
          `The cluster has ${showCount(status.problems.length, 'problem')}.`,
        )
    })
}

function showStatus(status: ClusterStatus): string {
  const { nodes, containers, format, archive, seenBy, backedUpMs, problems } = status
  const hasKafka = nodes.some(({ kafka }) => kafka !== undefined)
  const rowOf = ({ name, state, controller, release, formatMax, health, ...node }: NodeStatus): string[] => [
    name,
    name === status.controller ? `${state}, controller` : state,
    controller,
    release,
    String(formatMax),
    String(node.containers.length),
    health === undefined ? '-' : `${showBytes(health.bytesPerSecond)}/s`,
    health === undefined ? '-' : showBytes(health.unarchivedBytes),
    ...(hasKafka
      ? [[node.kafka ?? '-', ...(node.kafkaListeners ?? [])].join(','), String(node.brokerId ?? '-')]
      : []),
  ]
  const head = ['NODE', 'STATE', 'ADDRESS', 'RELEASE', 'FORMAT', 'CONTAINERS', 'LOAD', 'UNARCHIVED']
  if (hasKafka) head.push('KAFKA', 'BROKER')
  return [
    `${showCount(nodes.length, 'node')}, ${showCount(containers, 'container')}, format ${format}, as seen by ${seenBy}\nArchive ${archive}, journals in ${showJournals(status)}\nLast backup: ${backedUpMs === undefined ? 'never' : new Date(backedUpMs).toISOString()}`,
    ...(status.rollback === undefined ? [] : [showRollback(status.rollback)]),
    showTable([head, ...nodes.map(rowOf)], { right: [4, 5, 6, 7] }),
    showDependencies(nodes),
    ...(status.warnings ?? []).map((one) => `Warning: ${one}`),
    problems.length === 0
      ? 'The cluster is healthy.'
      : `Problems:\n${problems.map((one) => `  ${showInLine(one)}`).join('\n')}`,
  ].join('\n\n')
}

function showRollback({ atMs, sinceMs, isCertain }: NonNullable<ClusterStatus['rollback']>): string {
  const [since, at] = [sinceMs, atMs].map((ms) => new Date(ms).toISOString())
  return `The database ${isCertain ? 'went' : 'may have gone'} back in time: acknowledged writes may be lost from ${since} to ${at}`
}

/** Summed over all nodes, since their starts. */
function showDependencies(nodes: readonly NodeStatus[]): string {
  const all = nodes.flatMap(({ health }) => health?.dependencies ?? [])
  const rows = [...Map.groupBy(all, ({ name }) => name)].map(([name, some]) => {
    const sum = (of: (one: (typeof all)[number]) => number): number =>
      some.reduce((total, one) => total + of(one), 0)
    const requests = sum((one) => one.requests)
    return [
      name,
      some.some(({ failure }) => failure !== undefined) ? 'failing' : 'ok',
      showNumber(requests),
      showNumber(sum(({ errors }) => errors)),
      requests === 0 ? '-' : `${(sum((one) => one.meanMs * one.requests) / requests).toFixed(1)} ms`,
    ]
  })
  return showTable([['DEPENDENCY', 'STATE', 'REQUESTS', 'ERRORS', 'MEAN'], ...rows], { right: [2, 3, 4] })
}

function showJournals({ backend, database }: ClusterStatus): string {
  if (database === undefined) return backend === 'archive' ? 'the archive' : 'BookKeeper'
  const { url, tableBytes = 0, liveBytes = 0, hasSynchronousStandby } = database
  const figures =
    hasSynchronousStandby === undefined
      ? 'its size and its standby are not known at the moment'
      : `${showBytes(liveBytes)} live in a table of ${showBytes(tableBytes)}\n${showStandby(hasSynchronousStandby)}`
  return `PostgreSQL\nDatabase ${url}: ${figures}`
}
