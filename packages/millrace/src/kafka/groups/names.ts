/** Group ids, and the resources on which rights to groups are granted. */
import { groupResource as readerGroupResource } from '../../protocol/access/resources.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'

/** The id is part of table keys. */
const ID_LENGTH_MAX = 1000
const NAME_LENGTH_MAX = 255

export function checkGroupId(id: string): void {
  if (id === '' || id.length > ID_LENGTH_MAX)
    throw new KafkaError(Code.INVALID_GROUP_ID, `A group id has 1 to ${ID_LENGTH_MAX} characters`)
}

/**
 * The resource of the reader group with the group's name. `_` becomes `.`, as in topic names. Each byte of another character that
 * Pravega forbids becomes `-` and two hex digits, so `my_app:1` is `my.app-3a1`. Only the first 255 characters count.
 */
export function groupResource(scope: string, id: string): string | undefined {
  const name = id
    .replaceAll('_', '.')
    .replaceAll(/[^A-Za-z0-9.-]+/g, (text) => Buffer.from(text).toString('hex').replaceAll(/../g, '-$&'))
  return readerGroupResource(scope, name.slice(0, NAME_LENGTH_MAX))
}
