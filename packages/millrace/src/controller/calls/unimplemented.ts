/** Calls that this version does not support. They are rejected: a client would take an empty answer for success. */
import { ControllerError, type ControllerService } from '../../protocol/controller/service.ts'

function unserved(what: string): () => Promise<never> {
  return async () => {
    throw new ControllerError('unimplemented', `${what} not supported by this version`)
  }
}

const watermarks = unserved('Watermarks are')
const tables = unserved('Key-value tables are')

export const unimplementedCalls: Pick<
  ControllerService,
  | 'noteTimestampFromWriter'
  | 'removeWriter'
  | 'createKeyValueTable'
  | 'deleteKeyValueTable'
  | 'getKeyValueTableConfiguration'
  | 'getCurrentSegmentsKeyValueTable'
> = {
  noteTimestampFromWriter: watermarks,
  removeWriter: watermarks,
  createKeyValueTable: tables,
  deleteKeyValueTable: tables,
  getKeyValueTableConfiguration: tables,
  getCurrentSegmentsKeyValueTable: tables,
}
