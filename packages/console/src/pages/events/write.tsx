import { useMemo, useState } from 'react'
import { call } from '../../api/http.ts'
import type { StreamInfo } from '../../api/types.ts'
import { ActionDialog, Field, format } from '../../ui/index.ts'
import { isJson, toBase64 } from './bytes.ts'

export function WriteDialog({ stream: { name, policy }, onClose }: { stream: StreamInfo; onClose(): void }) {
  const [key, setKey] = useState('')
  const [lines, setLines] = useState('')
  const [value, setValue] = useState('{"test": true}')
  // Pressing Write again after a lost response stores nothing twice.
  const idempotencyKey = useMemo(
    () => crypto.getRandomValues(new Uint32Array(4)).join('-'),
    [key, lines, value],
  )
  const run = async () => {
    const headers = lines
      .split('\n')
      .filter((line) => line.trim() !== '')
      .map((line) => {
        const [, first, rest] = /^([^:=]*)[:=]?(.*)/s.exec(line)!
        return { name: first!.trim(), value: toBase64(rest!.trim()) }
      })
    await call('POST', `streams/${name}/events`, {
      query: { records: true },
      headers: { 'Idempotency-Key': idempotencyKey },
      // `raw` can repeat a header's name.
      json: {
        key: key || undefined,
        base64: toBase64(value),
        raw: headers.length > 0 ? { headers } : undefined,
      },
    })
    return 'The event is written.'
  }
  return (
    <ActionDialog
      title={`Write to ${name}`}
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
      <Field
        label="Key"
        hint={
          policy.compact
            ? 'The topic keeps the last event of each key.'
            : `Optional${policy.metadata ? '' : ', and not stored'}. Events with the same key are read in order.`
        }
      >
        <input
          value={key}
          required={policy.compact}
          spellCheck={false}
          onChange={(event) => setKey(event.target.value)}
        />
      </Field>
      {policy.metadata && (
        <Field label="Headers" hint="One per line, as name=value or name: value">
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
