import { useQuery } from '@tanstack/react-query'
import { useState } from 'react'
import { call } from '../../api/http.ts'
import type { GroupInfo, ResetPreview } from '../../api/types.ts'
import { ActionDialog, Choice, Facts, Field, format, Loaded, TimeInput, useSettled } from '../../ui/index.ts'

interface ResetProps {
  name: string
  /** The group's path in the API. */
  path: string
  kafka?: GroupInfo
  onClose(): void
}

export function ResetDialog({ name, path, kafka, onClose }: ResetProps) {
  const [mode, setMode] = useState('head')
  const timeLabel = kafka ? 'Event time' : 'Arrival'
  const [time, setTime] = useState(() => new Date(Date.now() - 300_000).toISOString())
  const [position, setPosition] = useState('')
  const to = { time, position }[mode] ?? mode
  const [topic, setTopic] = useState('')
  const settled = useSettled(to)
  const topics = [...new Set(kafka?.offsets.map((one) => one.topic))]
  const hasMembers = kafka !== undefined && kafka.members.length > 0
  const json = { to: settled, topic: topic || undefined }
  const preview = useQuery({
    queryKey: ['reset', path, json],
    queryFn: ({ signal }) =>
      call<ResetPreview>('POST', `${path}/reset`, { query: { dryRun: true }, json, signal }),
    enabled: !hasMembers && settled !== '',
    refetchInterval: 3000,
    gcTime: 0,
  })
  const amount = (count: number) => format.plural(count, kafka ? 'record' : 'event')
  return (
    <ActionDialog
      title={`Reset ${name}`}
      action="Reset"
      danger={(preview.data?.skipped ?? 0) > 0 || preview.data?.discardsWindows === true}
      disabled={hasMembers || !preview.isSuccess || settled !== to}
      run={() => call('POST', `${path}/reset`, { json }).then(() => `${name} is reset.`)}
      onClose={onClose}
      preview={
        hasMembers ? (
          <p>Only a group without members can be reset. Stop its consumers first.</p>
        ) : (
          settled !== '' && (
            <Loaded query={preview}>
              {({ skipped, repeated, lag, discardsWindows }) => (
                <Facts
                  of={{
                    'Read again': amount(repeated),
                    Skipped: amount(skipped),
                    'Lag after': amount(lag),
                    'Open windows': discardsWindows && 'Discarded',
                  }}
                />
              )}
            </Loaded>
          )
        )
      }
    >
      <Choice
        label="Reset to"
        options={{ head: 'Start', time: timeLabel, ...(!kafka && { position: 'Position' }), tail: 'End' }}
        value={mode}
        onChange={setMode}
      />
      {mode === 'time' && (
        <Field label={timeLabel}>
          <TimeInput value={time} onChange={setTime} />
        </Field>
      )}
      {mode === 'position' && (
        <Field label="Saved position">
          <input
            required
            spellCheck={false}
            value={position}
            onChange={({ target }) => setPosition(target.value.trim())}
          />
        </Field>
      )}
      {topics.length > 1 && (
        <Field label="Topic">
          <select value={topic} onChange={(event) => setTopic(event.target.value)}>
            <option value="">All topics</option>
            {topics.map((one) => (
              <option key={one}>{one}</option>
            ))}
          </select>
        </Field>
      )}
    </ActionDialog>
  )
}
