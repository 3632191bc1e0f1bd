/** Assembles the parts of mirroring, and answers its admin calls. */
import { ControllerError } from '../../protocol/controller/service.ts'
import type { MirrorService } from '../../protocol/mirrors.ts'
import { Copiers } from './copiers.ts'
import { millraceSource } from './millrace-source.ts'
import type { MirrorParts } from './parts.ts'
import { Rounds } from './rounds.ts'
import { Sites } from './sites.ts'

export class Mirroring {
  readonly sites: Sites
  readonly copiers: Copiers
  readonly calls: MirrorService

  constructor(parts: MirrorParts) {
    const sites = (this.sites = new Sites(parts))
    const copiers = (this.copiers = new Copiers({
      ...parts,
      sites,
      hooks: [],
      sourceOf: ({ context }, name) => millraceSource(context, name, parts.storeId),
    }))
    this.calls = {
      ...new Rounds(parts).calls,
      describeStore: async () => ({ storeId: parts.storeId }),
      addSite: ({ site, ...settings }) => sites.add(site, settings),
      listSites: async () => ({ sites: await sites.list() }),
      removeSite: async ({ site }) => ({ wasRemoved: await sites.remove(site) }),
      async createMirror({ scope, stream, from: site, groups = true }) {
        await parts.scopes.create(scope)
        const outcome = await copiers.create((await parts.scopes.open(scope))!, stream!, { site, groups })
        return { created: outcome === 'created' }
      },
      listMirrors: async () => ({ mirrors: copiers.statuses() }),
      promoteMirror: unsupported,
      rejoinMirror: unsupported,
      async deleteMirror({ scope, stream }) {
        const open = await parts.scopes.open(scope)
        return { streams: open && (await copiers.delete(open, stream!)) ? [`${scope}/${stream}`] : [] }
      },
    }
  }

  async resume(): Promise<void> {
    await this.copiers.resume()
  }

  /** Call after `closing` has aborted. */
  async close(): Promise<void> {
    await this.copiers.close()
    await this.sites.close()
  }
}

async function unsupported(): Promise<never> {
  throw new ControllerError('unimplemented', 'This server does not copy streams')
}
