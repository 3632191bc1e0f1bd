/** Creates a missing stream on its first use. */
import { orAborted } from '../../base/concurrency/waiting.ts'
import type { ControllerService } from '../../protocol/controller/service.ts'
import { scopedName, spellingConflict, spellingHintIn } from '../../protocol/names.ts'
import { isMillraceError, MillraceError } from '../errors.ts'
import type { Wait } from '../wire/segment-calls.ts'
import type { KindGuard } from '../write/kind-guard.ts'
import { StreamChanges } from './changes.ts'
import type { StreamMetadata } from './metadata.ts'
import type { StreamPolicy } from './policy.ts'

/** What decides the policy of a missing stream. */
export interface Creation {
  /** The option of the handle. */
  readonly create: StreamPolicy | false | undefined
  readonly guard: KindGuard
  readonly isFor?: 'queue' | 'write' | undefined
}

export interface Creator {
  readonly controller: ControllerService
  readonly metadata: StreamMetadata
  /** Read only when it is needed, because other writes may wait for the stream by then. */
  readonly creation: Creation
}

/** If the stream is missing, creates it and retries the call, unless the options forbid that. */
export async function orCreate<R>(creator: Creator, call: () => Promise<R>, wait: Wait): Promise<R> {
  try {
    return await call()
  } catch (error) {
    const { controller, metadata, creation } = creator
    const isMissing = error instanceof MillraceError && error.code === 'stream-not-found'
    refuseMisspelled(metadata, error)
    const policy = policyOfNew(creation)
    if (!isMissing || policy === false) throw error
    try {
      const creating = new StreamChanges(controller, metadata).create(policy, creation.isFor === 'queue')
      await orAborted(creating, wait.signal)
    } catch (failure) {
      if (creation.isFor !== 'write' || !isMillraceError(failure) || failure.code !== 'conflict')
        throw failure
      // Another client has just created another kind. Each write decides whether it accepts that.
      await metadata.current(wait).catch(() => Promise.reject(failure))
    }
    return call()
  }
}

/** For a write: throws `conflict` if the stream is missing only under this spelling. */
export function refuseMisspelled({ info, spelling }: StreamMetadata, error: unknown): void {
  const hint =
    isMillraceError(error) && error.code === 'stream-not-found' ? spellingHintIn(error.message) : ''
  if (hint === '') return
  const stream = scopedName(info.scope, spelling ?? info.stream)
  throw new MillraceError('conflict', spellingConflict(stream, hint), { stream })
}

function policyOfNew({ create, guard }: Creation): StreamPolicy | false {
  return create ?? guard.defaultPolicy()
}
