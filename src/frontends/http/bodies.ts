/** Reads request bodies under admission control. A sender waits while its principal has no memory left. */
import { isUtf8 } from 'node:buffer'
import { gunzipSync, type Zlib } from 'node:zlib'
import type { FastifyRequest } from 'fastify'
import { scanJson, SHORT_JSON_BYTES } from '../../base/parsing/json-scan.ts'
import { afterByteOrderMark } from '../../base/parsing/text.ts'
import { DISCONNECTED, transportOf } from './context.ts'
import { VALUES_MAX } from './memory.ts'
import { HttpError } from './problems.ts'
import type { Transport } from './transport/transport.ts'

/** How long a sender may stay silent in the middle of a body. */
const SILENT_MS_MAX = 30_000
/** A body of unknown length reserves memory in steps of this size. */
const RESERVATION_BYTES = 1024 * 1024

/** The strings of a JSON body are copied on their way to the store, as UTF-16 and as bytes. */
const JSON_COPIES = 8

type Parse<T = unknown> = (text: string) => T

/** Rejects if the connection closes first. */
export function whenUnblocked(transport: Transport): Promise<void> {
  return new Promise((resolve, reject) => {
    const check = (): void => {
      if (!transport.destroyed && transport.flow.isBlocked) return
      transport.off('unblocked', check).off('close', check)
      if (transport.destroyed) reject(DISCONNECTED)
      else resolve()
    }
    transport.on('unblocked', check).on('close', check)
    check()
  })
}

/**
 * Reads the whole body, and waits for the memory to parse it. The route's `bodyLimit` applies before and after
 * decompression. Rejects with an `HttpError`.
 */
export async function readBody(request: FastifyRequest): Promise<Buffer> {
  const transport = transportOf(request)
  const encoding = request.headers['content-encoding']?.toLowerCase() || 'identity'
  if (!['identity', 'gzip', 'x-gzip'].includes(encoding))
    throw new HttpError(
      415,
      'Compressed bodies must use gzip. Send Content-Encoding: gzip, or an uncompressed body',
    )
  try {
    const received = await receive(request)
    // All connections that wait are woken together, and the first may take the room.
    while (transport.flow.isBlocked) await whenUnblocked(transport)
    const body = encoding === 'identity' || received.length === 0 ? received : gunzip(request, received)
    request.memory.holdBody(body.length)
    return body
  } finally {
    transport.flow.expect(0)
  }
}

/** Undefined for an empty body. Rejects like `readBody` and `checkJson`, and if the JSON has too many values. */
export async function readJson(request: FastifyRequest, parse: Parse = JSON.parse): Promise<unknown> {
  const body = await readBody(request)
  if (body.length === 0) return undefined
  const startMs = performance.now()
  try {
    const text = textOf(body, 'The body')
    request.memory.holdBody(JSON_COPIES * body.length, countValues(text, 'The body'))
    return parseText(text, 'The body', parse)
  } finally {
    transportOf(request).flow.spend(performance.now() - startMs)
  }
}

/** Synchronous, so that only one body at a time has grown and is not charged yet. */
function gunzip(request: FastifyRequest, compressed: Buffer): Buffer {
  const { bodyLimit } = request.routeOptions
  const startMs = performance.now()
  try {
    const result: unknown = gunzipSync(compressed, { maxOutputLength: bodyLimit, info: true })
    const { buffer, engine } = result as { buffer: Buffer; engine: Zlib }
    // zlib would drop those bytes silently, and they may be events.
    if (engine.bytesWritten < compressed.length) throw new Error('more bytes follow its end')
    return buffer
  } catch (error) {
    const { code, message } = error as NodeJS.ErrnoException
    if (code !== 'ERR_BUFFER_TOO_LARGE') throw new HttpError(400, `The body is not valid gzip: ${message}`)
    throw new HttpError(
      413,
      `The decompressed body exceeds the limit of ${bodyLimit} bytes. Send less at a time`,
      'event-too-large',
    )
  } finally {
    transportOf(request).flow.spend(performance.now() - startMs)
  }
}

function receive(request: FastifyRequest): Promise<Buffer> {
  const { raw, headers } = request
  const { bodyLimit } = request.routeOptions
  const transport = transportOf(request)
  const { flow } = transport
  const declared = headers['content-length'] === undefined ? undefined : Number(headers['content-length'])
  const tooLarge = (): HttpError =>
    new HttpError(
      413,
      `The body exceeds the limit of ${bodyLimit} bytes. Send less at a time`,
      'event-too-large',
    )
  return new Promise((resolve, reject) => {
    if ((declared ?? 0) > bodyLimit) throw tooLarge()
    // Some clients never end the HTTP/2 stream of an empty body, such as undici 7 and 8.0.
    if (declared === 0) return resolve(Buffer.alloc(0))
    // Not a list of the pieces, each of which may have one byte and take hundreds.
    let body: Buffer = Buffer.alloc(0)
    let length = 0
    const timer = setTimeout(() => {
      if (raw.isPaused()) timer.refresh()
      else finish(new HttpError(408, `The body has stopped arriving for ${SILENT_MS_MAX / 1000} s`))
    }, SILENT_MS_MAX).unref()
    const regulate = (): void => {
      const step = length < RESERVATION_BYTES / 16 ? 0 : Math.ceil(length / RESERVATION_BYTES)
      flow.expect(declared ?? step * RESERVATION_BYTES, length)
      // A small body needs no reservation, and is cheaper to finish than to pause.
      if ((declared ?? length) > RESERVATION_BYTES / 16 && flow.isBlocked) raw.pause()
      else raw.resume()
    }
    const onData = (piece: Buffer): void => {
      const end = length + piece.length
      if (end > bodyLimit) return finish(tooLarge())
      if (end > body.length) {
        const larger = Buffer.allocUnsafe(declared ?? Math.min(2 * end, bodyLimit))
        body.copy(larger, 0, 0, length)
        body = larger
      }
      length += piece.copy(body, length)
      timer.refresh()
      // The parser does little for the bytes of a body, so they need not be sliced.
      transport.bulkBytes = declared === undefined ? 0 : declared - length
      regulate()
    }
    const onClose = (): void => finish(DISCONNECTED)
    const finish = (error?: Error): void => {
      clearTimeout(timer)
      transport.off('unblocked', regulate).off('close', onClose)
      raw.off('data', onData).off('end', finish).resume()
      if (error === undefined) resolve(body.subarray(0, length))
      else reject(error)
    }
    if (transport.destroyed) return onClose()
    transport.on('unblocked', regulate).on('close', onClose)
    raw.on('data', onData).on('end', finish)
    regulate()
  })
}

/** For JSON that is stored as it is, which may have any number of values. Throws an `HttpError` that begins with `subject`. */
export function checkJson(bytes: Buffer, subject: string): void {
  const text = textOf(bytes, subject)
  const { invalidAt } = scanJson(text)
  if (invalidAt === undefined) return
  // The parser's message says more.
  if (text.length <= SHORT_JSON_BYTES) parseText(text, subject, JSON.parse)
  throw new HttpError(400, `${subject} is not valid JSON near byte ${invalidAt}`)
}

function textOf(bytes: Buffer, subject: string): Buffer {
  if (!isUtf8(bytes)) throw new HttpError(400, `${subject} is not valid UTF-8`)
  return afterByteOrderMark(bytes)
}

function countValues(text: Buffer, subject: string): number {
  const { values } = scanJson(text)
  if (values <= VALUES_MAX) return values
  throw new HttpError(
    413,
    `${subject} has more than ${VALUES_MAX} JSON values. Send less at a time`,
    'event-too-large',
  )
}

function parseText<T>(text: Buffer, subject: string, parse: Parse<T>): T {
  try {
    return parse(text.toString())
  } catch (error) {
    if (error instanceof RangeError) throw new HttpError(400, `${subject} is nested too deeply`)
    throw new HttpError(400, `${subject} is not valid JSON: ${(error as Error).message}`)
  }
}
