/** Runs checks and test files as child processes, several at a time, and prints one line for each check or file. */
import { spawn } from 'node:child_process'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'

export const ROOT: string = join(import.meta.dirname, '..')

/** The name of the empty test with which test-files.ts separates the files that share a process. */
export const NEXT_FILE = 'next file'

export interface Job {
  /** One check, or the test files in the order in which the process runs them. */
  readonly names: readonly string[]
  readonly command: string
  readonly args: readonly string[]
}

export interface Result {
  readonly name: string
  readonly passed: boolean
  readonly seconds: number
}

/** Only guards against hangs, so it is far above what any file needs on a slow machine. */
const TIMEOUT_SECONDS = (process.env['TEST_SIZE'] === 'full' ? 60 : 20) * 60
/** One more than there are cores, because some tests mostly wait for timers and child processes. */
export const CONCURRENCY: number = Math.min(availableParallelism() + 1, 16)
const REPORT_RUNNING_MS = 60_000

const ENV: NodeJS.ProcessEnv = {
  // Saves each process from stripping types from, and compiling, the same few hundred modules.
  NODE_COMPILE_CACHE: join(ROOT, '.cache/compiled'),
  ...process.env,
  // The output is parsed, both here and by tests that start commands.
  FORCE_COLOR: undefined,
}

/** Starts the jobs in the given order. Prints the output of a job only if it fails. */
export async function runJobs(jobs: readonly Job[]): Promise<{ results: Result[]; outputs: string[] }> {
  const waiting = [...jobs]
  const total = `${jobs.flatMap(({ names }) => names).length}`
  const results: Result[] = []
  const outputs: string[] = []
  const report = (result: Result): void => {
    const counter = `${results.push(result)}`.padStart(total.length)
    const seconds = result.seconds.toFixed(1).padStart(5)
    console.log(`[${counter}/${total}] ${result.passed ? 'ok  ' : 'FAIL'} ${seconds} s  ${result.name}`)
  }
  const work = async (): Promise<void> => {
    for (let job = waiting.shift(); job !== undefined; job = waiting.shift())
      outputs.push(await runJob(job, report))
  }
  await Promise.all(Array.from({ length: CONCURRENCY }, work))
  return { results, outputs }
}

/** Resolves with stdout and stderr, interleaved. */
async function runJob({ names, command, args }: Job, report: (result: Result) => void): Promise<string> {
  const child = spawn(command, args, { cwd: ROOT, env: ENV, stdio: ['ignore', 'pipe', 'pipe'] })
  const lines: string[] = []
  const left = [...names]
  let started = performance.now()
  let hasFailedTest = false
  let hasFailedFile = false
  const elapsed = (): number => (performance.now() - started) / 1000
  const finish = (passed: boolean): void => {
    report({ name: left.shift()!, passed, seconds: elapsed() })
    hasFailedFile ||= !passed
    hasFailedTest = false
    started = performance.now()
    timer.refresh()
  }
  const timer = setInterval(() => {
    console.log(`still running after ${elapsed().toFixed(0)} s: ${left[0]}`)
    if (elapsed() < TIMEOUT_SECONDS) return
    lines.push(`Killed after ${TIMEOUT_SECONDS / 60} minutes`)
    hasFailedTest = true
    child.kill('SIGKILL')
    // Its own children may keep the pipes open.
    child.stdout.destroy()
    child.stderr.destroy()
  }, REPORT_RUNNING_MS)

  let isSummary = false
  createInterface({ input: child.stdout }).on('line', (line) => {
    lines.push(line)
    // The summary repeats the failures of earlier files.
    isSummary ||= line.startsWith('ℹ tests ')
    if (line.startsWith(`✔ ${NEXT_FILE} (`)) finish(!hasFailedTest)
    else if (line.startsWith('✖ ') && !isSummary) hasFailedTest = true
  })
  createInterface({ input: child.stderr }).on('line', (line) => lines.push(line))
  child.on('error', (error) => lines.push(error.message))
  const status = await new Promise((resolve) => child.on('close', resolve))

  // A failure of an earlier file explains the exit status, unless the process crashed.
  finish(!hasFailedTest && left.length === 1 && (status === 0 || (hasFailedFile && isSummary)))
  if (left.length > 0) lines.push(`The process ended before it ran: ${left.join(' ')}`)
  while (left.length > 0) finish(false)
  clearInterval(timer)
  if (hasFailedFile) console.log(lines.filter((line) => !/^ *✔ /.test(line)).join('\n'))
  return lines.join('\n')
}
