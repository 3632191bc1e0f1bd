/** Calls that this version does not support. They fail, because a client would take an empty response for success. */
import { ControllerError, type ControllerService } from '../../protocol/controller/service.ts'

function unimplemented(what: string): () => Promise<never> {
  return async () => {
    throw new ControllerError('unimplemented', `${what} not supported by this version`)
  }
}

const tables = unimplemented('Key-value tables are')

export const unimplementedCalls: Pick<
  ControllerService,
  | 'createKeyValueTable'
  | 'deleteKeyValueTable'
  | 'getKeyValueTableConfiguration'
  | 'getCurrentSegmentsKeyValueTable'
> = {
  createKeyValueTable: tables,
  deleteKeyValueTable: tables,
  getKeyValueTableConfiguration: tables,
  getCurrentSegmentsKeyValueTable: tables,
}
