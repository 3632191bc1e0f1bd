/** Runs the command `millrace` in this process. */
import { fstatSync, writeFileSync } from 'node:fs'
import { Writable } from 'node:stream'
import { Exit, explain } from './exit.ts'
import { tuneCollector } from './v8-settings.ts'
import { runCommand } from './run-command.ts'
import { stopSignal } from './signals.ts'
import { Terminal } from './terminal.ts'

/** Resolves with the exit status. Never rejects. */
export async function main(args: readonly string[]): Promise<number> {
  tuneCollector()
  const terminal = new Terminal(
    {
      // Node opens it only when it is asked for.
      get stdin() {
        return process.stdin
      },
      stdout: fstatSync(process.stdout.fd).isFile() ? fileOutput(process.stdout.fd) : process.stdout,
      stderr: process.stderr,
    },
    stopSignal,
  )
  process.once('uncaughtException', (error) => {
    terminal.note(explain(error).message)
    process.exit(Exit.bug)
  })
  return runCommand(args, terminal)
}

/** Node's own reports success if the file has taken only some of the bytes, as one does whose volume is just getting full. */
function fileOutput(descriptor: number): Writable {
  return new Writable({
    write(bytes: Buffer, _encoding, done) {
      try {
        writeFileSync(descriptor, bytes)
      } catch (error) {
        return done(error as Error)
      }
      done()
    },
  })
}
