import { readDamaged } from '../../read-damaged.ts'
import { type FrameHeader, HEADER_BYTES, PAGE_BYTES, readHeader } from '../format/frame.ts'
import { FrameScanner, type ScannedFile } from './frame-scanner.ts'
import { isIntact } from './tail.ts'

/**
 * Whether a copy has all frames of a log file that are intact, as far as it goes. Where else they differ, the file was damaged since it was copied: perhaps
 * nothing of it is left. False if the copy has no intact frame.
 */
export async function hasSameFrames(
  of: ScannedFile,
  copy: Pick<ScannedFile, 'file' | 'bytes'>,
): Promise<boolean> {
  for await (const { header, bytes } of intactFrames(of)) {
    if (header.position >= copy.bytes) break
    const copied = Buffer.alloc(Math.min(bytes.length, copy.bytes - header.position))
    await copy.file.read(copied, header.position)
    if (!bytes.subarray(0, copied.length).equals(copied)) return false
  }
  const first = await intactFrames({ ...of, ...copy }).next()
  return first.done !== true
}

/** Whether a frame begins in these pages of a log file. Its header has a checksum of all that is in it. */
export function hasFrame(pages: Buffer, first: Parameters<typeof readHeader>[1]): boolean {
  for (let at = 0; at + HEADER_BYTES <= pages.length; at += PAGE_BYTES) {
    const header = readHeader(pages.subarray(at, at + HEADER_BYTES), {
      ...first,
      position: first.position + at,
    })
    if (header?.kind === 'frame') return true
  }
  return false
}

async function* intactFrames(of: ScannedFile): AsyncGenerator<{ header: FrameHeader; bytes: Buffer }, void> {
  const scanner = new FrameScanner(of)
  for (let header = await scanner.next(); header !== undefined; header = await scanner.next()) {
    if (header.kind !== 'frame') continue
    const bytes = Buffer.alloc(header.totalBytes)
    await readDamaged(of.file, bytes, header.position)
    if (isIntact(header, bytes)) yield { header, bytes }
  }
}
