/** A stream of another Millrace store as the source of a mirror. `rounds.ts` answers its calls. */
import type { StoreContext } from '../../../client/store-context.ts'
import { ControllerError } from '../../../protocol/controller/service.ts'
import type { StreamName } from '../../../protocol/names.ts'
import { type MirrorSource, SourceLost } from './source.ts'

/** `holder` is the id of the mirror's store. */
export function millraceSource(
  { controllerOnce: controller, segments }: StoreContext,
  name: StreamName,
  holder: string,
): MirrorSource {
  return {
    segments,
    async round(request, { signal }) {
      const { round, isExpired } = await controller
        .getMirrorRound({ ...name, ...request, holder }, { signal })
        .catch((error: unknown) => {
          const isCorrupt = error instanceof ControllerError && error.code === 'data-loss'
          throw isCorrupt ? new SourceLost('corrupt', `is corrupt: ${error.message}`) : error
        })
      if (isExpired) throw new SourceLost('expired', 'has expired')
      if (round === undefined) throw new SourceLost('deleted', 'was deleted')
      return round
    },
    async hold(held, { signal }) {
      const cut = typeof held === 'string' ? held : [...held].map(([id, at]) => [String(id), at] as const)
      await controller.holdForMirror({ ...name, holder, cut }, { signal })
    },
  }
}
