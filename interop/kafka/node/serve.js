/** Answers the commands in clients.ts with the functions of the same names. */
import { createInterface } from 'node:readline'

export const brokers = process.argv[2].split(',')
export const settings = JSON.parse(process.argv[3])

export function partitionOf({ partition }) {
  return partition < 0 ? undefined : partition
}

export function report(name, fields) {
  console.log(`event ${JSON.stringify({ name, ...fields })}`)
}

export function reportRecord(name, partition, { offset, timestamp, key, value }, headers) {
  const record = {
    partition,
    offset: Number(offset),
    timestamp: Number(timestamp),
    key: key?.toString() ?? null,
    value: value?.toString() ?? null,
    headers: Object.fromEntries([...headers].map((header) => header.map(String))),
  }
  report(name, { record })
}

export function explain(error) {
  const causes = error.errors ?? (error.cause === undefined ? [] : [error.cause])
  return [error.type ?? error.apiId, error.message, ...causes.map(explain)].join(' ').replaceAll('\n', ' ')
}

export async function serve(commands) {
  for await (const line of createInterface({ input: process.stdin })) {
    const [command] = line.split(' ', 1)
    try {
      const answer = await commands[command](JSON.parse(line.slice(command.length)))
      console.log(`${JSON.stringify(answer ?? null)}\nok`)
    } catch (error) {
      console.log(`failed ${explain(error)}`)
    }
  }
  process.exit(0)
}
