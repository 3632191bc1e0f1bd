/** Checks the input of `millrace write` before anything is stored, because a stream cannot take events back. */
import { assert } from '../../../base/assert.ts'
import type { NewRecord } from '../../../client/records.ts'
import type { Store } from '../../../client/store.ts'
import { metadataMembers } from '../../../protocol/record-json.ts'
import { showCount } from '../../show.ts'
import type { Terminal } from '../../terminal.ts'
import type { KeySelector } from '../keys.ts'
import { contentOf } from '../raw-events.ts'
import { eachRecord, Format, type FormatOptions } from './format.ts'
import { lineParser } from './line-records.ts'
import type { Source } from './source.ts'
import { ImportedTimes } from './times.ts'

const PREVIEW_EVENTS = 5

export interface InputOptions extends FormatOptions {
  readonly stream: string
  readonly selector: KeySelector | undefined
  readonly check?: boolean
  readonly json?: boolean
}

/** Checks a regular file whole, and the start of CSV in a pipe. With `check`, it checks any input whole. `events` counts what it has checked. */
export async function checkInput(
  source: Source,
  options: InputOptions,
  store: Store | undefined,
): Promise<{ format: Format; events: number }> {
  const { stream, selector, csv, check, records, encode, encoding } = options
  const times = new ImportedTimes(options)
  const needStore = (): Store => {
    assert(store !== undefined, 'Records and --encode come with a store')
    return store
  }
  const parser = await lineParser(options, { store: needStore, stream, selector, times })
  const isWhole =
    check === true || (source.isFile && Boolean(selector ?? csv ?? records ?? encode ?? encoding))
  if (isWhole || csv) await source.readHead({ waits: isWhole })
  const format = new Format(options, { parser, times, head: source.head })
  let events = 0
  await eachRecord(
    format.newPass({ checksOnly: true }),
    isWhole ? { chunks: source.all(), isWhole } : source.head,
    () => void events++,
  )
  format.settle()
  return { format, events }
}

/** `millrace write --check` */
export async function previewInput(
  terminal: Terminal,
  source: Source,
  options: InputOptions,
  store?: Store,
): Promise<void> {
  const { format, events } = await checkInput(source, options, store).finally(() => source.close())
  const first: NewRecord[] = []
  await eachRecord(format.newPass(), source.head, (record) => {
    if (first.length < PREVIEW_EVENTS) first.push(record)
  })
  for (const note of format.notes) terminal.note(note)
  for (const { key, value, ...record } of first) {
    const members = metadataMembers({
      ...record,
      value,
      key: typeof key === 'string' ? Buffer.from(key) : key,
    })
    await terminal.line(`{${members}${value === null ? '"deleted":true' : contentOf(value)}}`)
  }
  if (options.json === true) await terminal.json({ stream: options.stream, events, durable: false })
  else terminal.note(`The input has ${showCount(events, 'event')} for ${options.stream}. Nothing was written`)
}
