/** One site of the simulation, with a client for each protocol. */
// A server loads these on first use, which takes real time and would make the first run differ from later ones.
import '../../cluster/node.ts'
import '../../mirrors/mirrors.ts'
import '../../controller/registry/copy.ts'
import '../../controller/registry/registry.ts'
import '../../schemas/json/index.ts'
import '../../schemas/validator.ts'
import '../../segment-store/archive/archive.ts'
import '../../server/frontends.ts'
import '../../server/kafka.ts'
import { fail } from 'node:assert/strict'
import { isMillraceError } from '../../client/errors.ts'
import type { ReadOptions } from '../../client/read/reader.ts'
import type { Mirror } from '../../client/metadata/mirror.ts'
import type { Stream } from '../../client/stream.ts'
import type { UserStorage } from '../../access/users/storage.ts'
import type { Event, StreamEvent } from '../../client/read/events.ts'
import type { DefaultKind } from '../../protocol/admin/policy.ts'
import type { LoginSource } from '../../server/security/access-control.ts'
import { loginsWith } from '../harness/users.ts'
import type { Value } from '../kafka/history.ts'
import { KAFKA_PORT } from '../kafka/router.ts'
import { SimSite } from '../mirrors/sim-sites.ts'
import type { World } from '../../testing/sim/world.ts'
import { Kafka } from './kafka.ts'
import type { Found, View } from './model.ts'

/** The scope that Kafka's clients see. */
export const SCOPE = 'default'

export function scoped(name: string): string {
  return `${SCOPE}/${name}`
}

export interface SiteOptions {
  readonly isCluster: boolean
  readonly hasArchive: boolean
  readonly hasUsers: boolean
  readonly containers: number | undefined
  readonly database?: string | undefined
  /** Whether a cluster on a database keeps its chunks in a bucket. */
  readonly hasBucket?: boolean
  readonly capacity?: number | undefined
  readonly keepsClient?: boolean
  readonly migrates?: boolean
  readonly defaultKind?: DefaultKind
}

export class Site extends SimSite {
  readonly isCluster: boolean
  readonly kafka: Kafka
  /** The model of a cluster's stored users: their names, in order. */
  users: readonly string[] = []
  readonly #usersOf: WeakMap<UserStorage, string | undefined>

  constructor(
    world: World,
    name: string,
    { isCluster, hasArchive, hasUsers, hasBucket, ...settings }: SiteOptions,
  ) {
    const usersOf = new WeakMap<UserStorage, string | undefined>()
    const logins: LoginSource = {
      async open({ storage }) {
        const onChange = (text: string | undefined): void => void usersOf.set(storage!, text)
        onChange(await storage!.open({ onChange, onFailure: fail }))
        return { ...loginsWith(async () => undefined), isAuthEnabled: false }
      },
    }
    const listen = { kafka: { address: { host: '0.0.0.0', port: KAFKA_PORT } }, ...(hasUsers && { logins }) }
    const url = settings.database === undefined || hasBucket ? `s3://${name}` : settings.database
    const archive = { url, chunkBytes: 16 * 1024 }
    // Runs are too short for partitions to close at the usual time.
    const partitionIdleMs = Number(world.seed) % 2 === 0 ? 15_000 : undefined
    super(
      world,
      name,
      { ...settings, listen, partitionIdleMs, ...((hasArchive || hasBucket) && { archive }) },
      isCluster,
    )
    this.isCluster = isCluster
    this.#usersOf = usersOf
    this.kafka = new Kafka(world.node(`${name}-client`).host, this.machines, {
      isKafkaJs: Number(world.seed) % 3 === 1,
    })
  }

  /** The text that each running node has given its logins. */
  get usersOfNodes(): (string | undefined)[] {
    return this.servers.map(({ node }) => node && this.#usersOf.get(node.users))
  }

  stream(name: string): Stream<Value> {
    return this.store.stream<Value>(scoped(name), { key: ({ key }) => key, create: false })
  }

  mirror(name: string): Mirror {
    return this.store.mirror(scoped(name))
  }

  /** From the head to the tail. */
  async read(name: string, view: View): Promise<Found[]> {
    if (view === 'topic') return this.kafka.readAll(name)
    return (await this.readRange(name, { from: 'head', until: 'tail' })).map(foundOf)
  }

  /** A deletion may overtake a read. But its start is no gap, so another attempt must succeed. */
  readRange(name: string, range: Pick<ReadOptions, 'from' | 'until'>): Promise<StreamEvent<Value | null>[]> {
    const read = (): Promise<StreamEvent<Value | null>[]> =>
      Array.fromAsync(this.stream(name).read({ ...range, tombstones: true }))
    return read().catch((error: unknown) => {
      if (!isMillraceError(error) || error.code !== 'not-retained') throw error
      return read()
    })
  }
}

export function foundOf(event: Event<Value | null>): Found {
  const { key, value, headers, time, pointer } = event
  const metadata = { key, headers: { ...headers }, timeMs: time?.getTime(), isTombstone: value === null }
  return { id: idOf(event), lane: key!, position: pointer, metadata }
}

export function idOf({
  value,
  headers,
}: {
  value: Value | null
  headers: Readonly<Record<string, string>>
}): number {
  return value?.id ?? Number(headers['id'])
}
