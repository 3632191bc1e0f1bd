/**
 * A client that guesses passwords while a server is measured. It speaks bare HTTP/2 because it shares the machine: a
 * gRPC client needs several times the server's CPU per guess, and would dominate the result.
 */
import { type ClientHttp2Session, connect } from 'node:http2'
import { GRPC_CODES, GRPC_METHODS } from '../../packages/millrace/src/protocol/controller/grpc-messages.ts'

const PER_SECOND = 100
/** Not compressed, and no fields. */
const EMPTY_REQUEST = Buffer.alloc(5)

const ignore = (): void => undefined

/** Tries a new password a hundred times a second, until the returned function is called. That throws unless the server has refused some. */
export function guessPasswords(uri: string, user: string): () => void {
  const { path } = GRPC_METHODS.find(({ rpc }) => rpc === 'checkScopeExists')!
  const open = (): ClientHttp2Session => connect(`http://${new URL(uri).host}`).on('error', ignore)
  let session = open()
  const headers = { ':method': 'POST', ':path': path, 'content-type': 'application/grpc' }
  let guesses = 0
  let refused = 0
  const guess = (): void => {
    // The server closes unauthenticated connections after a timeout.
    if (session.closed || session.destroyed) session = open()
    const authorization = `Basic ${btoa(`${user}:guess ${guesses++}`)}`
    const call = session.request({ ...headers, authorization }).on('error', ignore)
    call.once('response', (answer) => {
      if (Number(answer['grpc-status']) === GRPC_CODES.unauthenticated) refused++
    })
    call.end(EMPTY_REQUEST).resume()
  }
  const timer = setInterval(guess, 1000 / PER_SECOND)
  return () => {
    clearInterval(timer)
    session.destroy()
    if (refused === 0) throw new Error(`None of ${guesses} wrong passwords was refused`)
  }
}
