/** Assembles the parts of mirroring, and answers its admin calls. */
import { ControllerError } from '../../protocol/controller/service.ts'
import type { MirrorService } from '../../protocol/mirrors.ts'
import type { MirrorParts } from './parts.ts'
import { Sites } from './sites.ts'

export class Mirroring {
  readonly sites: Sites
  readonly #with: MirrorParts

  constructor(parts: MirrorParts) {
    this.#with = parts
    this.sites = new Sites(parts)
  }

  readonly calls: MirrorService = {
    describeStore: async () => ({ storeId: this.#with.storeId }),
    addSite: ({ site, ...settings }) => this.sites.add(site, settings),
    listSites: async () => ({ sites: await this.sites.list() }),
    removeSite: async ({ site }) => ({ wasRemoved: await this.sites.remove(site) }),
    createMirror: unsupported,
    listMirrors: async () => ({ mirrors: [] }),
    promoteMirror: unsupported,
    rejoinMirror: unsupported,
    deleteMirror: unsupported,
  }

  async resume(): Promise<void> {
    await this.sites.list()
  }

  /** Call after `closing` has aborted. */
  async close(): Promise<void> {
    await this.sites.close()
  }
}

async function unsupported(): Promise<never> {
  throw new ControllerError('unimplemented', 'This server does not copy streams')
}
