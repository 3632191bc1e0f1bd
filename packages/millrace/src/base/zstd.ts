/** Compresses and decompresses batches of small blocks. Each block becomes one Zstandard frame (RFC 8878). */
import { constants, zstdCompressSync, zstdDecompressSync, type ZstdOptions } from 'node:zlib'

export interface ZstdBatch {
  readonly action: 'compress' | 'decompress'
  readonly blocks: readonly { readonly input: Buffer; readonly outputBytesMax: number }[]
}

/**
 * A block's result is undefined if it would exceed its limit, or if the input is not a valid frame. A compressed result may
 * overwrite its input, so its limit must not exceed the input's length.
 */
export type Zstd = (batch: ZstdBatch) => Promise<(Buffer | undefined)[]>

export const ZSTD_OPTIONS: Readonly<Record<ZstdBatch['action'], ZstdOptions>> = {
  compress: { params: { [constants.ZSTD_c_compressionLevel]: 1, [constants.ZSTD_c_checksumFlag]: 1 } },
  // A block of 64 KiB then takes one allocation.
  decompress: { chunkSize: 65 * 1024 },
}

/** Blocks the calling thread, so it is for tools and simulations. Servers use `Host.zstd`. */
export const blockingZstd: Zstd = async ({ action, blocks }) => {
  const convert = action === 'compress' ? zstdCompressSync : zstdDecompressSync
  return blocks.map(({ input, outputBytesMax }) => {
    try {
      return convert(input, { ...ZSTD_OPTIONS[action], maxOutputLength: outputBytesMax })
    } catch {
      return undefined
    }
  })
}
