/** Lists the streams of a store, page by page. */
import { ControllerError } from '../../protocol/controller/service.ts'
import { ListInScopeStatus } from '../../protocol/controller/messages.ts'
import { isInternalName, scopedName } from '../../protocol/names.ts'
import { asMillraceError, MillraceError } from '../errors.ts'
import type { Wait } from '../wire/segment-calls.ts'
import type { StoreContext } from '../store-context.ts'
import { describeStream, type StreamInfo } from './info.ts'
import { StreamMetadata } from './metadata.ts'

interface Selection extends Wait {
  readonly scope: string | undefined
  readonly tag: string | undefined
}

/**
 * Omits internal names (leading `_`) and streams with corrupt metadata. Concurrently deleted streams may be missing.
 */
export async function* listStreams(context: StoreContext, selection: Selection): AsyncGenerator<StreamInfo> {
  const { scope: only, signal } = selection
  try {
    const scopes = only === undefined ? scopesOf(context, { signal }) : [only]
    for await (const scope of scopes) {
      if (isInternalName(scope)) continue
      for await (const name of namesIn(context, scope, selection)) {
        if (isInternalName(name)) continue
        const info = await describeOrSkip(context, scope, name, { signal })
        if (info !== undefined) yield info
      }
    }
  } catch (error) {
    throw asMillraceError(error, only ?? 'any scope')
  }
}

async function describeOrSkip(
  { controller, segments }: StoreContext,
  scope: string,
  name: string,
  wait: Wait,
): Promise<StreamInfo | undefined> {
  const metadata = new StreamMetadata(controller, { scope, stream: name })
  try {
    return await describeStream(segments, metadata, wait)
  } catch (error) {
    const shown = asMillraceError(error, scopedName(scope, name))
    if (!(shown instanceof MillraceError)) throw shown
    if (shown.code === 'stream-not-found' || shown.code === 'data-loss') return undefined
    throw shown
  }
}

/** Only an empty page ends a listing (pravega.md 40). */
export async function* scopesOf(
  { controller }: Pick<StoreContext, 'controller'>,
  { signal }: Wait,
): AsyncGenerator<string> {
  let token = ''
  for (;;) {
    const page = await controller.listScopes({ continuationToken: { token } }, { signal })
    if (page.scopes.length === 0) return
    yield* page.scopes
    token = page.continuationToken?.token ?? ''
  }
}

export async function* namesIn(
  { controller }: Pick<StoreContext, 'controller'>,
  name: string,
  { tag, signal }: Partial<Selection>,
): AsyncGenerator<string> {
  let token = ''
  for (;;) {
    const request = { scope: { scope: name }, continuationToken: { token } }
    const page =
      tag === undefined
        ? await controller.listStreamsInScope(request, { signal })
        : await controller.listStreamsInScopeForTag({ ...request, tag }, { signal })
    // A scope that does not exist has no streams.
    if (page.status === ListInScopeStatus.SCOPE_NOT_FOUND || page.streams.length === 0) return
    if (page.status !== ListInScopeStatus.SUCCESS)
      throw new ControllerError('internal', `The controller failed to list the streams of ${name}`)
    for (const { stream } of page.streams) yield stream
    token = page.continuationToken?.token ?? ''
  }
}
