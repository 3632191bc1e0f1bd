/** What the part `kafka-clients` can measure, and the names of its figures. `--only` chooses among these words. */
export const CHOICES = {
  servers: ['stream', 'topic', 'kafka-fsync', 'kafka'],
  clients: ['java', 'librdkafka'],
  codecs: ['none', 'lz4', 'zstd'],
  batches: ['small', 'large'],
  measures: ['rates', 'latency', 'native'],
} as const

export type Slice = { readonly [K in keyof typeof CHOICES]: readonly (typeof CHOICES)[K][number][] }
export type ServerName = Slice['servers'][number]
export type KafkaClient = Slice['clients'][number]

export interface Load {
  readonly client: KafkaClient
  readonly codec: Slice['codecs'][number]
  readonly batches: Slice['batches'][number]
}

/** A list of which no word is given stays whole. */
export function sliceOf(words: readonly string[]): Slice {
  const chosen = <W extends string>(all: readonly W[]): readonly W[] => {
    const given = all.filter((word) => words.includes(word))
    return given.length === 0 ? all : given
  }
  return {
    servers: chosen(CHOICES.servers),
    clients: chosen(CHOICES.clients),
    codecs: chosen(CHOICES.codecs),
    batches: chosen(CHOICES.batches),
    measures: chosen(CHOICES.measures),
  }
}

export function loadsOf({ clients, codecs, batches }: Slice): Load[] {
  return clients.flatMap((client) =>
    batches.flatMap((size) => codecs.map((codec) => ({ client, codec, batches: size }))),
  )
}

/** The first load of each client. */
export function pacedLoadsOf(slice: Slice): Load[] {
  return loadsOf({ ...slice, codecs: slice.codecs.slice(0, 1), batches: slice.batches.slice(0, 1) })
}

export function nameOfLoad({ client, codec, batches }: Load): string {
  return `${client} ${codec} ${batches}`
}

/** The targets hold for the worse of these. */
export const TARGET_LOADS: readonly string[] = ['java none small', 'java lz4 small']

export const LATENCIES = ['acknowledged p50', 'acknowledged p99', 'end-to-end p50', 'end-to-end p99'] as const

/** Such as `java lz4 small: producing CPU, stream`. */
export function figureName(load: string, what: string, server: ServerName): string {
  return `${load}: ${what}, ${server}`
}
