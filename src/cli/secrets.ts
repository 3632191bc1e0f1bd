/** Reads passwords and tokens. They are never passed as arguments, which other users of the host can see. */
import { readFileSync } from 'node:fs'
import { EncodingError, textOfFile } from '../base/parsing/strict-decoder.ts'
import { CommandError, codeOf, Exit } from './exit.ts'
import type { Terminal } from './terminal.ts'

const SECRET_BYTES_MAX = 1000

/** Prompts for the secret, or reads stdin and strips the trailing newline. */
export async function readSecret(
  terminal: Terminal,
  { question, fromInput = false }: { readonly question: string; readonly fromInput?: boolean | undefined },
): Promise<string> {
  if (!fromInput && !terminal.canAsk)
    throw new CommandError(Exit.usage, 'Cannot prompt without a terminal. Use --password-stdin.')
  const secret = fromInput ? await inputOf(terminal) : await terminal.secret(question)
  if (secret === '') throw new CommandError(Exit.usage, 'The password or token is empty')
  if (Buffer.byteLength(secret) > SECRET_BYTES_MAX)
    throw new CommandError(Exit.usage, `The password or token is longer than ${SECRET_BYTES_MAX} bytes`)
  return secret
}

async function inputOf(terminal: Terminal): Promise<string> {
  const pieces: Buffer[] = []
  let length = 0
  for await (const piece of terminal.stdin) {
    pieces.push(Buffer.from(piece as Buffer))
    length += (piece as Buffer).length
    if (length > 2 * SECRET_BYTES_MAX) break
  }
  return textOfFile(Buffer.concat(pieces), { advice: 'Pass the secret as UTF-8' }).replace(/\r?\n$/, '')
}

/** The error omits the path, because a password in its place looks like any other name of a file. */
export function readSecretFile(flag: string, path: string): string {
  try {
    return textOfFile(readFileSync(path))
  } catch (error) {
    if (error instanceof EncodingError)
      throw new CommandError(Exit.usage, `Cannot read the file that ${flag} names: ${error.message}`)
    throw new CommandError(
      Exit.usage,
      `Cannot read the file that ${flag} names: ${String(codeOf(error))}. Pass a readable path, not the secret itself`,
    )
  }
}
