/** What `millrace group` and `millrace stream` show of Kafka's groups and topics. */
import type { StreamPolicy } from '../../client/metadata/policy.ts'
import { type Position, timeOf } from '../../client/read/positions.ts'
import type { KafkaReset } from '../../protocol/admin/resource-views.ts'
import type { From, GroupInfo, GroupName, TopicInfo } from '../../protocol/kafka/service.ts'
import { CommandError, Exit } from '../exit.ts'
import { DEFAULT_SCOPE } from '../names.ts'
import { showAbout, showCount, showInLine, showNumber, showTable } from '../show.ts'

const known = (value: number | undefined): string => (value === undefined ? '-' : showNumber(value))
const showBehind = (ms: number): string => (ms === 0 ? '0 seconds' : showAbout(ms))

/** A group's id may have any character, so only the first slash ends the scope. */
export function parseGroupName(text: string): GroupName {
  const at = text.indexOf('/')
  return { scope: at < 0 ? DEFAULT_SCOPE : text.slice(0, at), group: text.slice(at + 1) }
}

export function kafkaPosition(position: Position, nowMs: number): From {
  const at = timeOf(position, nowMs)
  if (typeof at === 'number') return { ms: Math.floor(at) }
  if (at === 'head' || at === 'tail') return at
  throw new CommandError(
    Exit.usage,
    'A saved position applies only to reader groups. For a Kafka group, use head, tail or an event time',
  )
}

export function showReset({ offsets }: KafkaReset): string {
  const rows = offsets.map(({ topic, partition, from, to }) => [topic, ...[partition, from, to].map(known)])
  return showTable([['TOPIC', 'PARTITION', 'FROM', 'TO'], ...rows], { indent: '  ', right: [1, 2, 3] })
}

export function showGroup({ group, type, state, members, offsets, problems = [] }: GroupInfo): string {
  const owners = new Map(
    members.flatMap(({ id, assignment }) =>
      assignment.flatMap(({ topic, partitions }) =>
        partitions.map((one) => [`${topic}/${one}`, id] as const),
      ),
    ),
  )
  const total = offsets.reduce((sum, { lag = 0 }) => sum + lag, 0)
  const committed = new Set(offsets.map(({ topic, partition }) => `${topic}/${partition}`))
  const uncommitted = [...owners.keys()].filter((name) => !committed.has(name)).length
  const isPartial = uncommitted > 0 || offsets.some(({ lag }) => lag === undefined)
  const caveat =
    uncommitted === 0 ? '' : `, without ${showCount(uncommitted, 'partition')} with no committed offset`
  const behindMs = offsets.reduce((max, { lagMs = 0 }) => Math.max(max, lagMs), 0)
  const facts = [
    ['type', `Kafka group, ${type} protocol`],
    ['state', state],
    ['lag', `${isPartial ? 'at least ' : ''}${showCount(total, 'offset')}${caveat}`],
    ['behind', isPartial && behindMs === 0 ? '-' : showBehind(behindMs)],
    ...problems.map((problem) => ['problem', problem]),
  ]
  const offsetRows = offsets.map(({ topic, partition, offset, end, lag, lagMs }) => [
    topic,
    ...[partition, offset, end, lag].map(known),
    lagMs === undefined ? '-' : showBehind(lagMs),
    owners.get(`${topic}/${partition}`) ?? '-',
  ])
  const memberRows = members.map(({ id, clientId, host, assignment }) => [
    id,
    clientId,
    host,
    assignment.map(({ topic, partitions }) => `${topic}:${partitions.join(',')}`).join(' ') || '-',
  ])
  const table = (head: string[], rows: string[][], right: number[] = []): string[] =>
    rows.length === 0 ? [] : [showTable([head, ...rows], { indent: '  ', right })]
  return [
    showInLine(group),
    showTable(facts, { indent: '  ' }),
    ...table(['TOPIC', 'PARTITION', 'OFFSET', 'END', 'LAG', 'BEHIND', 'MEMBER'], offsetRows, [1, 2, 3, 4, 5]),
    ...table(['MEMBER', 'CLIENT', 'HOST', 'PARTITIONS'], memberRows),
  ].join('\n')
}

export function showTopic({ topic, configs, partitions, pendingPartitions, note }: TopicInfo): string {
  const settings = Object.entries(configs).map(([name, value]) => `, ${name}=${value}`)
  const title = `  Kafka topic ${topic}${settings.join('')}`
  if (pendingPartitions !== undefined)
    return `${title}\n  ${showCount(pendingPartitions, 'partition')}, without offsets until a Kafka client reads or writes`
  const rows = partitions.map(({ partition, start, end }) => [partition, start, end].map(showNumber))
  const table = showTable([['PARTITION', 'START OFFSET', 'END OFFSET'], ...rows], {
    indent: '  ',
    right: [0, 1, 2],
  })
  return `${title}\n${table}${note === undefined ? '' : `\n  ${note}`}`
}

/** What a stream that Kafka's clients use loses by not being a topic. Undefined for a topic. */
export function notesOnKafka({ metadata, partitions }: StreamPolicy): readonly string[] | undefined {
  if (partitions !== undefined) return undefined
  return [
    metadata === true
      ? "The server places the keys of Kafka's producers, and tells them no offsets."
      : "A plain stream stores no keys, refuses headers, and tells Kafka's producers no offsets.",
    "Records are stored uncompressed. For Kafka's exact rules, create a topic with --partitions.",
  ]
}
