/** The entry point of the engine's thread. It answers jobs in order, so the oldest unanswered one is the one that runs. */
import { parentPort } from 'node:worker_threads'
import { inlineEngine, type Job, type JobAnswer, problemOf } from './jobs.ts'

const engine = inlineEngine()
let previous = Promise.resolve()

async function answer({ name, args }: Job): Promise<JobAnswer> {
  try {
    return { result: await (engine[name] as (...all: readonly unknown[]) => Promise<unknown>)(...args) }
  } catch (error) {
    return { problem: problemOf(error) }
  }
}

parentPort!.on('message', (job: Job) => {
  previous = previous.then(async () => parentPort!.postMessage(await answer(job), []))
})
