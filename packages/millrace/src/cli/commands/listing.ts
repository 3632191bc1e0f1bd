/** Lists names page by page, so that a list of any length needs only the memory of one page. */
import { ListInScopeStatus, type StreamsInScopeResponse } from '../../protocol/controller/messages.ts'
import { CLIENT_TABLES, type ControllerService } from '../../protocol/controller/service.ts'
import { CommandError, Exit } from '../exit.ts'

const FIRST = { token: '' }

export async function* scopeNames(controller: ControllerService): AsyncGenerator<readonly string[]> {
  for (let continuationToken = FIRST; ; ) {
    const page = await controller.listScopes({ continuationToken })
    // Only an empty page is the last one (pravega.md 40).
    if (page.scopes.length === 0) return
    yield page.scopes
    if (page.continuationToken === undefined) return
    continuationToken = page.continuationToken
  }
}

/** Includes internal streams. */
export async function* streamNames(
  controller: ControllerService,
  where: { scope: string; tag?: string | undefined },
): AsyncGenerator<readonly string[]> {
  const { tag } = where
  const scope = { scope: where.scope }
  for (let continuationToken = FIRST; ; ) {
    const page: StreamsInScopeResponse = await (tag === undefined
      ? controller.listStreamsInScope({ scope, continuationToken })
      : controller.listStreamsInScopeForTag({ scope, tag, continuationToken }))
    if (page.status === ListInScopeStatus.SCOPE_NOT_FOUND)
      throw new CommandError(Exit.notFound, `There is no scope ${where.scope}`)
    if (page.status !== ListInScopeStatus.SUCCESS)
      throw new CommandError(Exit.failed, `The server could not list the scope ${where.scope}`)
    if (page.streams.length === 0) return
    yield page.streams.map(({ stream }) => stream)
    if (page.continuationToken === undefined) return
    continuationToken = page.continuationToken
  }
}

/** Yields the given scope, or all scopes if it is undefined. */
export async function* scopesOf(
  controller: ControllerService,
  scope: string | undefined,
): AsyncGenerator<string> {
  if (scope !== undefined) yield scope
  else for await (const scopes of scopeNames(controller)) yield* scopes
}

/** The tables of `store.table()`, or else Java's key-value tables. */
export async function* tableNames(
  controller: ControllerService,
  scope: string,
  kind: 'own' | 'java' = 'own',
): AsyncGenerator<readonly string[]> {
  const call = kind === 'own' ? { metadata: { [CLIENT_TABLES]: 'true' } } : undefined
  for (let continuationToken = FIRST; ; ) {
    const page = await controller.listKeyValueTablesInScope({ scope: { scope }, continuationToken }, call)
    if (page.status === ListInScopeStatus.SCOPE_NOT_FOUND)
      throw new CommandError(Exit.notFound, `There is no scope ${scope}`)
    if (page.kvtables.length === 0) return
    yield page.kvtables.map(({ kvtName }) => kvtName)
    if (page.continuationToken === undefined) return
    continuationToken = page.continuationToken
  }
}
