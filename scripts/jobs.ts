/** Runs checks and test files as child processes, several at a time, and prints one line for each. */
import { spawn } from 'node:child_process'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'

export const ROOT: string = join(import.meta.dirname, '..')

export interface Job {
  readonly name: string
  readonly command: string
  readonly args: readonly string[]
}

export interface JobResult {
  readonly name: string
  readonly passed: boolean
  readonly seconds: number
  /** Stdout and stderr, interleaved. */
  readonly output: string
}

/** Only guards against hangs, so it is far above what any job needs on a slow machine. */
const TIMEOUT_MS = 20 * 60_000
/** One more than there are cores, because some tests mostly wait for timers and child processes. */
const CONCURRENCY = Math.min(availableParallelism() + 1, 16)
const REPORT_RUNNING_MS = 60_000

const ENV: NodeJS.ProcessEnv = {
  // Saves each process from stripping types from, and compiling, the same few hundred modules.
  NODE_COMPILE_CACHE: join(ROOT, '.cache/compiled'),
  ...process.env,
  // Tests compare the output of the commands that they start.
  FORCE_COLOR: undefined,
}

/** Starts the jobs in the given order. Prints the output of a job only if it fails. */
export async function runJobs(jobs: readonly Job[]): Promise<JobResult[]> {
  const waiting = [...jobs]
  const results: JobResult[] = []
  const work = async (): Promise<void> => {
    for (let job = waiting.shift(); job !== undefined; job = waiting.shift()) {
      const result = await runJob(job)
      const counter = `${results.push(result)}`.padStart(`${jobs.length}`.length)
      const seconds = result.seconds.toFixed(1).padStart(5)
      console.log(`[${counter}/${jobs.length}] ${result.passed ? 'ok  ' : 'FAIL'} ${seconds} s  ${job.name}`)
      if (!result.passed) console.log(result.output.replaceAll(/^ *✔ .*\n/gm, ''))
    }
  }
  await Promise.all(Array.from({ length: CONCURRENCY }, work))
  return results
}

function runJob({ name, command, args }: Job): Promise<JobResult> {
  const started = performance.now()
  const elapsed = (): number => (performance.now() - started) / 1000
  const child = spawn(command, args, { cwd: ROOT, env: ENV, stdio: ['ignore', 'pipe', 'pipe'] })
  let output = ''
  for (const stream of [child.stdout, child.stderr])
    stream.setEncoding('utf8').on('data', (text: string) => (output += text))
  child.on('error', (error) => (output += `${error.message}\n`))
  const report = setInterval(
    () => console.log(`still running after ${elapsed().toFixed(0)} s: ${name}`),
    REPORT_RUNNING_MS,
  )
  let timedOut = false
  const timeout = setTimeout(() => {
    timedOut = true
    output += `Killed after ${TIMEOUT_MS / 60_000} minutes\n`
    child.kill('SIGKILL')
    // Its own children may keep the pipes open.
    child.stdout.destroy()
    child.stderr.destroy()
  }, TIMEOUT_MS)
  return new Promise((resolve) => {
    child.on('close', (status) => {
      clearInterval(report)
      clearTimeout(timeout)
      resolve({ name, passed: status === 0 && !timedOut, seconds: elapsed(), output })
    })
  })
}
