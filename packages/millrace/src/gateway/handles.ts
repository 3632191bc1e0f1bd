/**
 * NFS file handles. A handle has at most 64 bytes, so it holds hashes of names. It is a function of the path alone, and
 * therefore stays valid when the gateway restarts:
 *
 *     0 or 1 for `/_jsonl` (1 byte) | hash of the scope (16) | hash of the stream (16) | segment id (8) | offset (8)
 *
 * The handle of a directory ends early. A handle grants nothing: the server checks the gateway's rights for every path.
 */
import { hash } from 'node:crypto'
import { HeapCache } from '../base/collections/lru.ts'
import { FileError } from './errors.ts'
import {
  type Entry,
  filePath,
  JSONL,
  namesOf,
  type Path,
  parseFileName,
  showPath,
  type Tree,
} from './tree.ts'

const HASH_BYTES = 16
const PLACE_AT = 1 + 2 * HASH_BYTES
const LENGTHS = [1, 1 + HASH_BYTES, PLACE_AT, PLACE_AT + 16]
const NAMES_BYTES = 24 * 1024 * 1024

function hashOf(text: string): Buffer {
  return hash('sha256', text, 'buffer').subarray(0, HASH_BYTES)
}

/** The inode number, which is also the entry's cookie in its directory. It is positive as a signed number. */
export function fileIdOf(path: Path): bigint {
  return (hashOf(showPath(path)).readBigUInt64BE() >> 2n) + 1n
}

export function handleOf(path: Path): Buffer {
  const names = namesOf(path)
  const parts = [Buffer.of(path.length - names.length), ...names.slice(0, 2).map(hashOf)]
  if (names.length < 3) return Buffer.concat(parts)
  const { id, from } = parseFileName(path)!
  const handle = Buffer.concat(parts, PLACE_AT + 16)
  handle.writeBigUInt64BE(BigInt(from), handle.writeBigInt64BE(id, PLACE_AT))
  return handle
}

export class Handles {
  readonly #tree: Tree
  /** The names of scopes and streams, by their hash. */
  readonly #names = new HeapCache<string>(NAMES_BYTES)

  constructor(tree: Tree) {
    this.#tree = tree
  }

  /** Rejects `not-found` for a handle that is forged, or whose file is gone. */
  async resolve(handle: Buffer): Promise<Entry> {
    if (!LENGTHS.includes(handle.length) || handle[0]! > 1) throw stale()
    const path = handle[0] === 1 ? [JSONL] : []
    for (let at = 1; at < Math.min(handle.length, PLACE_AT); at += HASH_BYTES)
      path.push(await this.#nameIn(path, handle.toString('hex', at, at + HASH_BYTES)))
    if (handle.length <= PLACE_AT) return this.#tree.stat(path)
    const [id, from] = [handle.readBigInt64BE(PLACE_AT), Number(handle.readBigUInt64BE(PLACE_AT + 8))]
    if (id < 0n) throw stale()
    return this.#tree.stat(filePath(path, { id, from }))
  }

  async #nameIn(directory: Path, wanted: string): Promise<string> {
    const known = this.#names.get(wanted)
    if (known !== undefined) return known
    for await (const { path } of this.#tree.list(await this.#tree.stat(directory))) {
      const name = path.at(-1)!
      if (name === JSONL) continue
      const key = hashOf(name).toString('hex')
      this.#names.set(key, name)
      if (key === wanted) return name
    }
    throw stale()
  }
}

function stale(): FileError {
  return new FileError('not-found', 'The file handle is stale')
}
