/** Group ids, and the resources on which rights to groups are granted. */
import { groupResource as readerGroupResource } from '../../protocol/access/resources.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import { readerGroupOfId } from '../../protocol/kafka/group-name.ts'

/** The id is part of table keys. */
const ID_LENGTH_MAX = 1000

export function checkGroupId(id: string): void {
  if (id === '' || id.length > ID_LENGTH_MAX)
    throw new KafkaError(Code.INVALID_GROUP_ID, `A group id has 1 to ${ID_LENGTH_MAX} characters`)
}

export function groupResource(scope: string, id: string): string | undefined {
  return readerGroupResource(scope, readerGroupOfId(id))
}
