/** The files that Confluent's serializers import without registering them. */
import type { DescFile } from '@bufbuild/protobuf'
import * as wkt from '@bufbuild/protobuf/wkt'

const WELL_KNOWN = Object.entries(wkt).flatMap(([name, file]) =>
  name.startsWith('file_') ? [file as DescFile] : [],
)

const message = (name: string, fields: string) =>
  `message ${name} { ${fields
    .split(', ')
    .map((field, index) => `${field} = ${index + 1};`)
    .join(' ')} }`
const enumeration = (name: string, values: string) =>
  `enum ${name} { ${values
    .split(' ')
    .map((value, index) => `${value} = ${index};`)
    .join(' ')} }`
const uses = (name: string) => `import "google/protobuf/${name}.proto";`
const meta = (owner: string, name: string) =>
  `extend google.protobuf.${owner}Options { Meta ${name}_meta = 1088; }`

const DECIMAL = `package confluent.type; ${message('Decimal', 'bytes value, uint32 precision, int32 scale')}`

const CONFLUENT: Readonly<Record<string, string>> = {
  'confluent/meta.proto': `package confluent; ${uses('descriptor')}
    ${message('Meta', 'string doc, map<string,string> params, repeated string tags')}
    ${meta('File', 'file')} ${meta('Message', 'message')} ${meta('Field', 'field')}
    ${meta('Enum', 'enum')} ${meta('EnumValue', 'enum_value')}`,
  'confluent/type/decimal.proto': DECIMAL,
  // The name in Confluent's Python client.
  'confluent/types/decimal.proto': DECIMAL,
}

const GOOGLE_TYPES: Readonly<Record<string, string>> = {
  date: message('Date', 'int32 year, int32 month, int32 day'),
  dayofweek: enumeration(
    'DayOfWeek',
    'DAY_OF_WEEK_UNSPECIFIED MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY SUNDAY',
  ),
  decimal: message('Decimal', 'string value'),
  latlng: message('LatLng', 'double latitude, double longitude'),
  money: message('Money', 'string currency_code, int64 units, int32 nanos'),
  timeofday: message('TimeOfDay', 'int32 hours, int32 minutes, int32 seconds, int32 nanos'),
}

/** A linked file, or the text of one. */
export function builtIn(name: string): DescFile | string | undefined {
  const type = Object.entries(GOOGLE_TYPES).find(([base]) => name === `google/type/${base}.proto`)?.[1]
  if (type !== undefined) return `syntax = "proto3"; package google.type; ${type}`
  if (Object.hasOwn(CONFLUENT, name)) return `syntax = "proto3"; ${CONFLUENT[name]}`
  return WELL_KNOWN.find((file) => file.proto.name === name)
}
