/** Reads request bodies under admission control. A sender waits while its principal has no memory left. */
import { isUtf8 } from 'node:buffer'
import type { FastifyRequest } from 'fastify'
import type { FlowSocket } from '../../admission/flow-socket.ts'
import { withoutByteOrderMark } from '../../base/parsing/text.ts'
import { DISCONNECTED, transportOf } from './context.ts'
import { HttpError } from './problems.ts'

/** How long a sender may stay silent in the middle of a body. */
const SILENT_MS_MAX = 30_000
/** A body of unknown length reserves memory in steps of this size. */
const RESERVATION_BYTES = 1024 * 1024

/** Rejects if the connection closes first. */
export function whenUnblocked(transport: FlowSocket): Promise<void> {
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

/** Reads the whole body, up to the route's `bodyLimit`. Rejects with an `HttpError`. */
export function readBody(request: FastifyRequest): Promise<Buffer> {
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
    if ((headers['content-encoding'] ?? 'identity') !== 'identity')
      throw new HttpError(415, 'Compressed bodies are not supported. Send the body without Content-Encoding')
    if ((declared ?? 0) > bodyLimit) throw tooLarge()
    const pieces: Buffer[] = []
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
      length += piece.length
      if (length > bodyLimit) return finish(tooLarge())
      pieces.push(piece)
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
      flow.expect(0)
      if (error !== undefined) return reject(error)
      request.bodyBytes = length
      resolve(pieces.length === 1 ? pieces[0]! : Buffer.concat(pieces, length))
    }
    if (transport.destroyed) return onClose()
    transport.on('unblocked', regulate).on('close', onClose)
    raw.on('data', onData).on('end', finish)
    regulate()
  })
}

/** Throws an `HttpError` that begins with `subject`. */
export function parseJson(bytes: Buffer, subject: string): unknown {
  if (!isUtf8(bytes)) throw new HttpError(400, `${subject} is not valid UTF-8`)
  try {
    return JSON.parse(withoutByteOrderMark(bytes.toString()))
  } catch (error) {
    throw new HttpError(400, `${subject} is not valid JSON: ${(error as Error).message}`)
  }
}
