/** A simulated server with a Kafka port, and its clients. */
import type { Address } from '../../base/host.ts'
import { createStore, type Store } from '../../client/store.ts'
import { connectLocalController } from '../../client/wire/local-controller.ts'
import type { KafkaOptions } from '../../frontends/kafka/listener.ts'
import type { Topic } from '../../protocol/kafka/topics.ts'
import { type Server, type ServerEvent, type ServerOptions, startServer } from '../../server/server.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { SimNode, World } from '../../testing/sim/world.ts'
import { KafkaClient } from './client.ts'
import { isServerFault } from '../harness/events.ts'

const NAME = 'server'
const CONTROLLER = { host: NAME, port: 9090 }
export const KAFKA_ADDRESS: Address = { host: NAME, port: 9092 }

export type SimBrokerOptions = Partial<Omit<ServerOptions, 'host' | 'listen'>> & {
  readonly kafka?: Partial<KafkaOptions>
  readonly listen?: Partial<ServerOptions['listen']>
  readonly writesDirectly?: false
}

export class SimBroker {
  readonly world: World
  readonly machine: SimNode
  readonly events: ServerEvent[] = []
  /** The running server. */
  server!: Server
  /** A connection without a login. Each start opens a new one. */
  client!: KafkaClient
  readonly #options: SimBrokerOptions
  #store: Store | undefined

  constructor(world: World, options: SimBrokerOptions = {}) {
    this.world = world
    this.machine = world.node(NAME)
    this.#options = options
  }

  /** Our own client. The stream `default/orders` is the topic `orders`. */
  get store(): Store {
    const { host } = this.world.node('client')
    this.#store ??= createStore({ host, controller: connectLocalController(host, CONTROLLER) })
    return this.#store
  }

  async start(): Promise<void> {
    const { kafka, listen, writesDirectly = true, ...options } = this.#options
    this.server = await startServer({
      host: this.machine.running ? this.machine.host : this.machine.restart(),
      data: 'data',
      containers: 4,
      log: { fileBytesFirst: 256 * 1024, fileBytesMax: 4 * 1024 * 1024 },
      ...options,
      listen: {
        controller: CONTROLLER,
        segmentStore: { host: NAME, port: 12_345 },
        transport: 'local',
        kafka: { address: KAFKA_ADDRESS, ...kafka },
        ...listen,
      },
      onEvent: (event) => {
        this.events.push(event)
        options.onEvent?.(event)
      },
    })
    if (!writesDirectly) turnOffDirectWrites(this.server)
    this.client = await this.connect()
  }

  connect(machine = 'client'): Promise<KafkaClient> {
    return KafkaClient.connect(this.world.node(machine).host, KAFKA_ADDRESS)
  }

  /** Cuts the power and starts the server again. All connections break. */
  async restart(): Promise<void> {
    this.world.network.breakConnections(NAME)
    this.machine.crash({ power: true })
    await this.start()
  }

  /** Creates it in the scope `default`, without a check of rights or configs. */
  async createTopic(name: string, partitions = 1, configs: Topic['configs'] = {}): Promise<Topic> {
    const { env } = await this.server.broker()
    const controller = this.server.connectController()
    await controller.createScope({ scope: 'default' })
    await controller.close()
    return (await env.topics('create', { scope: 'default', name, partitions, configs })).topic!
  }
}

/** Makes the running server deliver every batch from an inbox, as a node of a cluster does. */
export function turnOffDirectWrites({ store }: Pick<Server, 'store'>): void {
  Object.defineProperty(store, 'canLink', { value: false })
}

/** Like `withBroker`, with `turnOffDirectWrites` at each start. */
export function withDeliveringBroker(
  scenario: (broker: SimBroker) => Promise<void>,
  options?: SimBrokerOptions,
): () => Promise<void> {
  return withBroker(scenario, { ...options, writesDirectly: false })
}

/** The body of a test. It also fails if the server has reported a failure of its own. */
export function withBroker(
  scenario: (broker: SimBroker) => Promise<void>,
  options?: SimBrokerOptions,
): () => Promise<void> {
  const play = async (world: World): Promise<void> => {
    const broker = new SimBroker(world, options)
    await broker.start()
    await scenario(broker)
    for (const event of broker.events) if (isServerFault(event)) throw event.error
  }
  return async () => void (await simulate(1, play, { limitMs: 30 * 24 * 3_600_000 }))
}
