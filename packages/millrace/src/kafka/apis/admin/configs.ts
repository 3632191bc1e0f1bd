/** The configs of topics and brokers. A broker's follow from the server's options, and are read-only. */
import { Code, KafkaError } from '../../../protocol/kafka/errors.ts'
import type { Topic } from '../../../protocol/kafka/topics.ts'
import type { Call, Handlers } from '../call.ts'
import {
  checkedConfigs,
  ConfigSource,
  ConfigType,
  EVENTS,
  itemsOf,
  TOPIC_CONFIGS,
  topicConfig,
} from './config-table.ts'
import { currentTopic, outcomesOf } from './outcome.ts'

const RESOURCE = { topic: 2, broker: 4 }
const OPERATION = { set: 0, delete: 1, append: 2, subtract: 3 }

interface Resource {
  readonly resourceType: number
  readonly resourceName: string
}

export interface DescribedConfig {
  readonly name: string
  readonly value: string
  readonly readOnly: boolean
  readonly configSource: number
  readonly configType: number
  /** In the order of precedence. */
  readonly synonyms: readonly { name: string; value: string; source: number }[]
}

export const CONFIG_APIS: Handlers = {
  async DescribeConfigs({ resources, includeSynonyms }, call) {
    const results = []
    // Unlike a change, a question may be repeated. It gets one answer, which can be a thousand times as large.
    for (const resource of new Map(resources.map((one) => [JSON.stringify(one), one])).values())
      results.push(
        ...(await outcomesOf(call, [resource], nameOf, async ({ configurationKeys: keys }) => {
          const all = await describe(call, resource)
          const configs = all
            .filter(({ name }) => keys === null || keys.length === 0 || keys.includes(name))
            .map((one) => ({ ...one, synonyms: includeSynonyms ? one.synonyms : [], documentation: null }))
          return { configs }
        })),
      )
    return { results }
  },

  /** Replaces all configs of a topic. */
  async AlterConfigs({ resources, validateOnly }, call) {
    const responses = await outcomesOf(call, resources, nameOf, (resource) =>
      alter(call, resource, { validateOnly }, (present) => {
        const wanted = new Map<string, string | null>(
          Object.entries(present).filter(([name]) => name === EVENTS),
        )
        for (const { name, value } of resource.configs) if (value !== null) wanted.set(name, value)
        return wanted
      }),
    )
    return { responses }
  },

  /** KIP-339. */
  async IncrementalAlterConfigs({ resources, validateOnly }, call) {
    const responses = await outcomesOf(call, resources, nameOf, (resource) =>
      alter(call, resource, { validateOnly }, (present) => {
        const wanted = new Map<string, string | null>(Object.entries(present))
        for (const { name, configOperation, value } of resource.configs) {
          const { type, default: fallback } = topicConfig(name)
          const [items, given] = [itemsOf(wanted.get(name) ?? fallback), itemsOf(value ?? '')]
          if (configOperation === OPERATION.delete) wanted.delete(name)
          else if (value === null) throw new KafkaError(Code.INVALID_REQUEST, `${name} needs a value`)
          else if (configOperation === OPERATION.set) wanted.set(name, value)
          else if (type !== ConfigType.list)
            throw new KafkaError(
              Code.INVALID_CONFIG,
              `${name} is not a list, so it can only be set or deleted`,
            )
          else if (configOperation === OPERATION.append) wanted.set(name, [...items, ...given].join(','))
          else if (configOperation === OPERATION.subtract)
            wanted.set(name, items.filter((item) => !given.includes(item)).join(','))
          else throw new KafkaError(Code.INVALID_REQUEST, `There is no config operation ${configOperation}`)
        }
        return wanted
      }),
    )
    return { responses }
  },
}

/** All configs of a topic that has these of its own. */
export function describeTopicConfigs(own: Topic['configs']): DescribedConfig[] {
  return Array.from(TOPIC_CONFIGS, ([name, { type: configType, default: fallback, synonym }]) => {
    const value = own[name]
    const synonyms = [
      ...(value === undefined ? [] : [{ name, value, source: ConfigSource.topic }]),
      ...(synonym === undefined ? [] : [{ name: synonym, value: fallback, source: ConfigSource.default }]),
    ]
    const configSource = value === undefined ? ConfigSource.default : ConfigSource.topic
    return { name, value: value ?? fallback, readOnly: name === EVENTS, configSource, configType, synonyms }
  })
}

function describeBrokerConfigs({ session }: Call, id: string): DescribedConfig[] {
  const { createsTopics, partitions } = session.settings
  const { boolean, int, long, string } = ConfigType
  const rows: [name: string, value: string | number | boolean, type: number, source?: number][] = [
    ['auto.create.topics.enable', createsTopics, boolean, ConfigSource.staticBroker],
    ['broker.id', id, int, ConfigSource.staticBroker],
    ['node.id', id, int, ConfigSource.staticBroker],
    ['num.partitions', partitions, int, ConfigSource.staticBroker],
    // ksqlDB and some UIs look at it before they ask for ACLs.
    ['authorizer.class.name', session.backend.requiresLogin() ? 'millrace' : '', string],
    ['default.replication.factor', 1, int],
    ['delete.topic.enable', true, boolean],
    ['log.cleaner.backoff.ms', 15_000, long],
    ['log.cleaner.enable', true, boolean],
    ['log.retention.hours', -1, int],
    ['offsets.retention.minutes', 10_080, int],
    ['transaction.max.timeout.ms', session.broker.env.transactionMsMax, int, ConfigSource.staticBroker],
  ]
  for (const { synonym, default: value, type } of TOPIC_CONFIGS.values())
    if (synonym !== undefined) rows.push([synonym, value, type])
  return rows.map(([name, value, configType, source = ConfigSource.default]) => {
    const own = { name, value: String(value) }
    return { ...own, readOnly: true, configSource: source, configType, synonyms: [{ ...own, source }] }
  })
}

async function describe(call: Call, { resourceType, resourceName }: Resource): Promise<DescribedConfig[]> {
  if (resourceType === RESOURCE.topic)
    return describeTopicConfigs((await currentTopic(call, 'describe', resourceName)).configs)
  if (resourceType !== RESOURCE.broker)
    throw new KafkaError(Code.INVALID_REQUEST, 'Only topics and brokers have configs')
  // The empty name asks for the dynamic defaults of all brokers.
  if (resourceName === '') return []
  if (!call.brokers().some(({ id }) => String(id) === resourceName))
    throw new KafkaError(Code.INVALID_REQUEST, `There is no broker ${resourceName}`)
  return describeBrokerConfigs(call, resourceName)
}

async function alter(
  call: Call,
  { resourceType, resourceName, configs }: Resource & { readonly configs: readonly { name: string }[] },
  { validateOnly }: { readonly validateOnly: boolean },
  change: (present: Topic['configs']) => ReadonlyMap<string, string | null>,
): Promise<void> {
  if (resourceType !== RESOURCE.topic)
    throw new KafkaError(
      Code.INVALID_REQUEST,
      "Only the configs of topics can be altered. Those of brokers follow from the options of 'millrace serve'",
    )
  const { scope, stream, id, configs: present } = await currentTopic(call, 'update', resourceName)
  if (new Set(configs.map(({ name }) => name)).size < configs.length)
    throw new KafkaError(Code.INVALID_REQUEST, 'The request names a config twice')
  const wanted = checkedConfigs(change(present))
  if ((wanted[EVENTS] === 'false') !== (present[EVENTS] === 'false'))
    throw new KafkaError(Code.INVALID_CONFIG, `${EVENTS} is fixed when a topic is created`)
  if (validateOnly) return
  // Only the differences, so that a concurrent change of other configs stays.
  const names = Object.keys({ ...present, ...wanted }).filter((name) => wanted[name] !== present[name])
  const changes = Object.fromEntries(names.map((name) => [name, wanted[name] ?? null]))
  const { topic } = await call.audited(call.topicResource(resourceName), () =>
    call.broker.env.topics('configure', { scope, stream, id, changes }),
  )
  call.broker.topics.learn(topic)
}

function nameOf({ resourceType, resourceName }: Resource): Resource {
  return { resourceType, resourceName }
}
