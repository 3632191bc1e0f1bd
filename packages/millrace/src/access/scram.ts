/**
 * SCRAM (RFC 5802) for Kafka's clients. It cannot be checked against a scrypt hash, so a user who wants it has a second verifier:
 * `ITERATIONS$SEED$KEYS$KEYS`. The keys are StoredKey and ServerKey, first for SHA-256 and then for SHA-512.
 *
 * A client sees the salt before it has logged in. So the verifiers of a file share one secret seed, and each salt is derived from
 * the seed and the name. An unknown name then gets a salt that is as stable as that of a user.
 */
import { createHmac, hash, pbkdf2Sync, timingSafeEqual } from 'node:crypto'
import type { Random } from '../base/host.ts'
import { NO_PASSWORD, type PasswordHash } from './password-hash.ts'

const HASHES = {
  'SCRAM-SHA-256': { algorithm: 'sha256', bytes: 32 },
  'SCRAM-SHA-512': { algorithm: 'sha512', bytes: 64 },
} as const
/** The most that Kafka allows. */
const ITERATIONS = 16_384
const VERIFIER = /^([1-9]\d{3,5})\$([\w-]{22})\$([\w-]{86})\$([\w-]{171})$/

export type ScramMechanism = keyof typeof HASHES
export const SCRAM_MECHANISMS = Object.keys(HASHES) as readonly ScramMechanism[]

export interface ScramVerifier {
  /** As it appears in the users file. */
  readonly text: string
  readonly iterations: number
  readonly seed: string
  readonly keys: Readonly<Record<ScramMechanism, Buffer>>
}

/** What the server needs for one login. */
export interface ScramKeys {
  readonly salt: Buffer
  readonly iterations: number
  readonly storedKey: Buffer
  readonly serverKey: Buffer
}

/** Returns undefined if the text is not a verifier. */
export function parseScramVerifier(text: string): ScramVerifier | undefined {
  const [, iterations, seed, ...keys] = VERIFIER.exec(text) ?? []
  if (seed === undefined) return undefined
  const [sha256, sha512] = keys.map((key) => Buffer.from(key, 'base64url')) as [Buffer, Buffer]
  return {
    text,
    iterations: Number(iterations),
    seed,
    keys: { 'SCRAM-SHA-256': sha256, 'SCRAM-SHA-512': sha512 },
  }
}

/** `other` is any verifier that the file already has. It blocks for tens of milliseconds. */
export function newScramVerifier(
  { name, password }: { readonly name: string; readonly password: string },
  other: Pick<ScramVerifier, 'seed' | 'iterations'> | undefined,
  random: Pick<Random, 'bytes'>,
): ScramVerifier {
  const { seed = random.bytes(16).toString('base64url'), iterations = ITERATIONS } = other ?? {}
  const keys = Object.values(HASHES).map(({ algorithm, bytes }) => {
    const salted = pbkdf2Sync(password, saltOf(seed, name), iterations, bytes, algorithm)
    const storedKey = hash(algorithm, hmac(algorithm, salted, 'Client Key'), 'buffer')
    return Buffer.concat([storedKey, hmac(algorithm, salted, 'Server Key')]).toString('base64url')
  })
  return parseScramVerifier([iterations, seed, ...keys].join('$'))!
}

/** Without its `own` verifier, a name gets keys that no password matches. `other` is any verifier of the file. */
export function scramKeysOf(
  mechanism: ScramMechanism,
  name: string,
  { own, other }: { readonly own: ScramVerifier | undefined; readonly other: ScramVerifier | undefined },
): ScramKeys {
  const { bytes } = HASHES[mechanism]
  const { seed = '', iterations = ITERATIONS } = own ?? other ?? {}
  const keys = own?.keys[mechanism] ?? Buffer.alloc(2 * bytes)
  return {
    salt: saltOf(seed, name),
    iterations,
    storedKey: keys.subarray(0, bytes),
    serverKey: keys.subarray(bytes),
  }
}

/** Recovers ClientKey from a proof, without checking it. `signature` proves to the client that the server has the verifier. */
export function openProof(
  mechanism: ScramMechanism,
  { storedKey, serverKey }: ScramKeys,
  { authMessage, proof }: { readonly authMessage: string; readonly proof: Buffer },
): { clientKey: string; signature: string } {
  const { algorithm } = HASHES[mechanism]
  const clientKey = hmac(algorithm, storedKey, authMessage).map((byte, at) => byte ^ (proof[at] ?? 0))
  return {
    clientKey: Buffer.from(clientKey).toString('base64'),
    signature: hmac(algorithm, serverKey, authMessage).toString('base64'),
  }
}

/** Checks a ClientKey like a password. A wrong one costs a password hash, so guessing is throttled in the same way. */
export function clientKeyHash(mechanism: ScramMechanism, verifier: ScramVerifier | undefined): PasswordHash {
  if (verifier === undefined) return NO_PASSWORD
  const { algorithm, bytes } = HASHES[mechanism]
  return {
    text: `${mechanism} ${verifier.text}`,
    async matches(clientKey) {
      const storedKey = hash(algorithm, Buffer.from(clientKey, 'base64'), 'buffer')
      return (
        timingSafeEqual(storedKey, verifier.keys[mechanism].subarray(0, bytes)) ||
        NO_PASSWORD.matches(clientKey)
      )
    },
  }
}

function saltOf(seed: string, name: string): Buffer {
  return hmac('sha256', seed, name).subarray(0, 16)
}

function hmac(algorithm: string, key: Buffer | string, text: string): Buffer {
  return createHmac(algorithm, key).update(text).digest()
}
