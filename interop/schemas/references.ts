/** Installs and runs the programs whose verdicts on schemas ours are compared with. */
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { needNodePackages } from '../../scripts/harness/programs.ts'
import { needJava, startJava } from '../java.ts'

const PROJECT = import.meta.dirname
const RUN_MS_MAX = 300_000
/** The status with which `buf` reports findings. */
const FOUND = 100

export function needAvro(): Promise<void> {
  return needJava(PROJECT)
}

export function needBuf(): Promise<void> {
  return needNodePackages(PROJECT)
}

/** Whether the reader can read the writer, for each line of `file`. */
export async function askAvro(file: string): Promise<boolean[]> {
  const verdicts: boolean[] = []
  const onLine = (line: string) => void verdicts.push(line === 'COMPATIBLE')
  await startJava('AvroVerdicts', [file], { project: PROJECT, onLine }).finish(RUN_MS_MAX)
  return verdicts
}

/** Apache Avro's spelling of the schema in each line of `file`, and a value of it in base64 or `-`. */
export async function askAvroSamples(file: string): Promise<[spelling: string, value: string][]> {
  const samples: [string, string][] = []
  const onLine = (line: string) => void samples.push(line.split('\t') as [string, string])
  await startJava('AvroSamples', [file], { project: PROJECT, onLine }).finish(RUN_MS_MAX)
  return samples
}

export function buf(cwd: string, ...args: string[]): Buffer {
  const command = join(PROJECT, 'node_modules/.bin/buf')
  const { status, stdout, stderr } = spawnSync(command, args, {
    cwd,
    maxBuffer: 2 ** 28,
    timeout: RUN_MS_MAX,
  })
  if (status !== 0 && status !== FOUND) throw new Error(`buf ${args.join(' ')} failed: ${String(stderr)}`)
  return stdout
}
