/** The rows for the gateway. */
import { strictEqual } from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { needLibnfs, nfsUrl } from '../../../interop/gateway/peers.ts'
import { PARSE } from './floors.ts'
import { filledStream, type Row, type Setting } from './row.ts'

interface Listing {
  readonly FileStatuses: { readonly FileStatus: readonly { readonly pathSuffix: string }[] }
}

function fetchFile({ gateway }: Setting, path: string, operation: string): Promise<Response> {
  return fetch(`http://127.0.0.1:${gateway.webhdfsPort}/webhdfs/v1${path}?op=${operation}`)
}

function reading(read: (setting: Setting, path: string) => Promise<string>): Row['prepare'] {
  return async (setting) => {
    await filledStream(setting)
    const directory = `/_jsonl/${setting.name}`
    return async () => {
      const listing = (await (await fetchFile(setting, directory, 'LISTSTATUS')).json()) as Listing
      let lines = 0
      for (const { pathSuffix } of listing.FileStatuses.FileStatus)
        lines += (await read(setting, `${directory}/${pathSuffix}`)).split('\n').length - 1
      strictEqual(lines, setting.films.length)
    }
  }
}

export const GATEWAY_ROWS: readonly Row[] = [
  {
    name: 'WebHDFS',
    against: PARSE,
    prepare: reading(async (setting, path) => (await fetchFile(setting, path, 'OPEN')).text()),
  },
  {
    name: 'NFS',
    against: PARSE,
    prepare: reading(async ({ gateway }, path) => {
      const options = { env: (await needLibnfs()).env, maxBuffer: Infinity }
      return (await promisify(execFile)('nfs-cat', [nfsUrl(gateway.nfsPort, path)], options)).stdout
    }),
  },
]
