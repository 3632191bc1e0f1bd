/** Says to the controller who calls. */
import {
  AUTHORIZATION,
  callByName,
  type ControllerClient,
  serviceOf,
} from '../../protocol/controller/service.ts'
import { invalidArgument } from '../errors.ts'

/** A user of the server, or a token that one has made for this program. */
export type Credentials = { readonly user: string; readonly password: string } | { readonly token: string }

/** A function is called for each call to the controller, so that it can pass on a token that is renewed now and then. */
export type CredentialsSource = Credentials | (() => Credentials | Promise<Credentials>)

export function withCredentials(controller: ControllerClient, source: CredentialsSource): ControllerClient {
  const fixed = typeof source === 'function' ? undefined : headerOf(source)
  const service = serviceOf(async (rpc, request, context) => {
    const header = fixed ?? headerOf(await (source as () => Credentials | Promise<Credentials>)())
    const metadata = { ...context.metadata, [AUTHORIZATION]: header }
    return callByName(controller, { rpc, request, context: { ...context, metadata } })
  })
  return { ...service, close: () => controller.close() }
}

function headerOf(credentials: Credentials): string {
  if (typeof credentials === 'object' && credentials !== null) {
    if ('token' in credentials && isText(credentials.token)) {
      // Read from a file, it has a line ending.
      const token = credentials.token.trim()
      const { length } = token
      if (!/^[!-~]+$/.test(token))
        throw invalidArgument('The token in `credentials` has characters that no token has')
      if (length <= TOKEN_LENGTH_MAX) return `Bearer ${token}`
      throw invalidArgument(
        `The token in \`credentials\` has ${length} characters, but at most ${TOKEN_LENGTH_MAX} are allowed`,
      )
    }
    if ('user' in credentials && isText(credentials.user) && isText(credentials.password)) {
      const { user, password } = credentials
      if (!user.includes(':')) return `Basic ${Buffer.from(`${user}:${password}`).toString('base64')}`
    }
  }
  // Without a part of them, since it would get into logs.
  throw invalidArgument('`credentials` are { user, password }, or { token }. No name of a user has a colon')
}

/** Servers refuse longer headers, and their words for that help nobody. */
const TOKEN_LENGTH_MAX = 15_000

function isText(value: unknown): boolean {
  return typeof value === 'string' && value !== ''
}
