/** The errors about a command's input. */
import { CommandError, Exit } from '../../exit.ts'
import { showInLine } from '../../show.ts'

const QUOTED_LENGTH_MAX = 60

export const ENCODING_ADVICE = 'Name its encoding, such as --encoding windows-1252'

/** `problem` continues the sentence. */
export function badLine(line: number, problem: string): CommandError {
  return new CommandError(Exit.failed, `Line ${line} ${problem}`)
}

/** The start of a part of the input, on one line. */
export function quoted(text: string, lengthMax: number = QUOTED_LENGTH_MAX): string {
  return showInLine(JSON.stringify(text.length > lengthMax ? `${text.slice(0, lengthMax)}…` : text))
}
