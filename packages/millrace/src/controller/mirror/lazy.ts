/** Loads the code of mirrors at their first call, or at startup if the store has a site. */
import { Lazy, loading } from '../../base/lazy.ts'
import { unlessMissing } from '../../client/wire/segment-calls.ts'
import { callsServedBy } from '../../protocol/controller/calls.ts'
import type { CallContext } from '../../protocol/controller/service.ts'
import type { MirrorRpcName, MirrorService } from '../../protocol/admin/mirrors.ts'
import type { Mirroring } from './calls.ts'
import { type MirrorParts, SITES_TABLE } from './parts.ts'

export interface LazyMirrors {
  readonly calls: MirrorService
  /** Undefined until it is needed. */
  readonly loaded: Mirroring | undefined
  readonly ownsSchemas: Mirroring['ownsSchemas']
  /** Continues the mirrors of an earlier controller. */
  resume(): Promise<void>
  /** Call after `closing` has aborted. */
  close(): Promise<void>
}

export function lazyMirrors(
  parts: Pick<MirrorParts, 'host' | 'segments' | 'hasTable'>,
  loadParts: () => Promise<MirrorParts>,
): LazyMirrors {
  const mirroring = new Lazy(async () => {
    const { Mirroring } = await loading(parts.host, import('./calls.ts'))
    return new Mirroring(await loadParts())
  })
  const calls = (callsServedBy('mirrors') as MirrorRpcName[]).map((rpc) => [
    rpc,
    async (request: never, call?: CallContext) => (await mirroring.get()).calls[rpc](request, call),
  ])
  return {
    calls: Object.fromEntries(calls) as MirrorService,
    ownsSchemas: async (...call) => (await mirroring.get()).ownsSchemas(...call),
    get loaded() {
      return mirroring.loaded
    },
    async resume() {
      if (parts.hasTable?.(SITES_TABLE) !== true) return
      // In a cluster, `hasTable` is also true for a table that another node may have.
      const found = await unlessMissing(parts.segments.listTable(SITES_TABLE, { count: 1 }))
      if (found !== undefined) await (await mirroring.get()).resume()
    },
    close: () => mirroring.close((loaded) => loaded.close()),
  }
}
