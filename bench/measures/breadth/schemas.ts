/** A film's schema in each language. */
import { registryCodec, type StreamOptions } from 'millrace'
import { z } from 'zod'
import type { Film } from './row.ts'

const ZOD = z.object({
  id: z.number(),
  title: z.string(),
  year: z.number(),
  cast: z.array(z.string()).readonly(),
  rating: z.number(),
  poster: z.object({ width: z.number(), height: z.number() }),
  plot: z.string(),
})

const PROTOBUF = `syntax = "proto3";
message Film {
  message Poster { int32 width = 1; int32 height = 2; }
  int32 id = 1;
  string title = 2;
  int32 year = 3;
  repeated string cast = 4;
  double rating = 5;
  Poster poster = 6;
  string plot = 7;
}`

function recordOf(name: string, types: Readonly<Record<string, unknown>>): object {
  return {
    type: 'record',
    name,
    fields: Object.entries(types).map(([field, type]) => ({ name: field, type })),
  }
}

const AVRO = recordOf('Film', {
  id: 'int',
  title: 'string',
  year: 'int',
  cast: { type: 'array', items: 'string' },
  rating: 'double',
  poster: recordOf('Poster', { width: 'int', height: 'int' }),
  plot: 'string',
})

export const SCHEMAS: Readonly<Record<string, () => StreamOptions<Film>>> = {
  Zod: () => ({ schema: ZOD }),
  Avro: () => ({ codec: registryCodec<Film>({ schemaType: 'AVRO', schema: AVRO }) }),
  Protobuf: () => ({ codec: registryCodec<Film>({ schemaType: 'PROTOBUF', schema: PROTOBUF }) }),
}
