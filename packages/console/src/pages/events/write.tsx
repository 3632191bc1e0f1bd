import { useState } from 'react'
import { call } from '../../api/http.ts'
import { ActionDialog, Field, format } from '../../ui/index.ts'
import { isJson, toBase64 } from './bytes.ts'

/** Writes one event. With `topic`, which is `scope/topic`, it writes a record. */
export function WriteDialog({ stream, topic, onClose }: { stream: string; topic?: string; onClose(): void }) {
  const [key, setKey] = useState('')
  const [lines, setLines] = useState('')
  const [value, setValue] = useState('{"test": true}')
  const run = async () => {
    if (topic === undefined) {
      await call('POST', `streams/${stream}/events`, {
        query: { encoding: 'base64' },
        headers: { 'Content-Type': 'application/x-ndjson' },
        body: JSON.stringify({ key: key || undefined, base64: toBase64(value) }),
      })
      return 'The event is written.'
    }
    const headers = lines
      .split('\n')
      .filter((line) => line.trim() !== '')
      .map((line) => {
        const [name, ...rest] = line.split(':')
        return { key: name!.trim(), value: rest.join(':').trim() }
      })
    const { offsets } = await call<{ offsets: [{ partition: number; offset: number }] }>(
      'POST',
      `topics/${topic}/records`,
      { query: { encoding: 'text' }, json: { records: [{ key: key || null, value, headers }] } },
    )
    return `The record has offset ${offsets[0].offset} in partition ${offsets[0].partition}.`
  }
  return (
    <ActionDialog
      title={`Write to ${stream}`}
      action="Write"
      run={run}
      onClose={onClose}
      preview={
        <p>
          Every reader of the stream gets these {format.bytes(new Blob([value]).size)} of{' '}
          {isJson(value) ? 'JSON.' : 'text. It is not JSON, so readers that expect JSON may fail.'}
        </p>
      }
    >
      <Field label="Key" hint="Optional. Events with the same key are read in order.">
        <input value={key} spellCheck={false} onChange={(event) => setKey(event.target.value)} />
      </Field>
      {topic !== undefined && (
        <Field label="Headers" hint="One per line, as name: value">
          <textarea
            rows={2}
            value={lines}
            spellCheck={false}
            onChange={(event) => setLines(event.target.value)}
          />
        </Field>
      )}
      <Field label="Value">
        <textarea
          rows={6}
          value={value}
          spellCheck={false}
          onChange={(event) => setValue(event.target.value)}
        />
      </Field>
    </ActionDialog>
  )
}
