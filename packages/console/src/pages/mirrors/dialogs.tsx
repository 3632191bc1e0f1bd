/** The dialogs that change mirrors and sites. */
import { useState } from 'react'
import { call } from '../../api/http.ts'
import { type MirrorStatus, type Rejoining, REMEDIES, type SiteInfo } from '../../api/types.ts'
import { ActionDialog, Choice, Facts, Field, format, Notice } from '../../ui/index.ts'
import { bytesBehind, lastContact } from './status.tsx'

interface Props {
  mirror: MirrorStatus
  onClose(): void
}

interface Promoted {
  isFenced?: boolean
  warning?: string
  pausedQueues?: { name: string; mayRepeat?: number }[]
}

function showPromoted({ name, site }: MirrorStatus, streams: Promoted[]): string {
  const paused = streams
    .flatMap(({ pausedQueues = [] }) => pausedQueues)
    .map(
      (queue) =>
        `. The queue ${queue.name} is paused, and ${queue.mayRepeat ?? 'some'} of its jobs may run again`,
    )
  const warnings = streams.map(({ warning }) => (warning ? `. ${warning}` : ''))
  return `Promoted ${name}${streams[0]?.isFenced === false ? `, but ${site} is not fenced` : ''}${paused.join('')}${warnings.join('')}`
}

export function Promote({ mirror, onClose }: Props) {
  const { name, site } = mirror
  const [mode, setMode] = useState<'planned' | 'forced'>('planned')
  const [withoutQueues, setWithoutQueues] = useState(false)
  const force = mode === 'forced'
  const planned = (
    <p>
      The stream at <b>{site}</b> stops accepting writes. This site copies the rest, and then accepts writes.
      No event is lost. A source in Pravega is sealed for good.
    </p>
  )
  const forced = (
    <>
      <Notice tone="bad" title="Events that have not arrived will be missing here.">
        {site} is not asked, and may go on accepting writes. Stop its writers. When it is back, rejoin the
        stream there to rescue the missing events.
      </Notice>
      <Facts
        of={{
          'Behind by': mirror.lagMs === undefined ? 'Unknown' : format.duration(mirror.lagMs),
          'Lag in bytes': bytesBehind(mirror),
          'Last contact': lastContact(mirror),
        }}
      />
    </>
  )
  return (
    <ActionDialog
      title={`Promote ${name}`}
      action={force ? 'Force promotion' : 'Promote'}
      danger={force || withoutQueues}
      confirm={name}
      run={() =>
        call<{ streams: Promoted[] }>('POST', `mirrors/${name}/promote`, {
          json: { force, withoutQueues },
        }).then(({ streams }) => showPromoted(mirror, streams))
      }
      onClose={onClose}
      preview={force ? forced : planned}
    >
      <Choice
        label="Kind of promotion"
        options={{ planned: 'Planned', forced: 'Forced' }}
        value={mode}
        onChange={setMode}
      />
      <label className="row">
        <input
          type="checkbox"
          checked={withoutQueues}
          onChange={({ target }) => setWithoutQueues(target.checked)}
        />
        Give up the queues and their progress
      </label>
    </ActionDialog>
  )
}

export function DeleteMirror({ mirror: { name, site, remedy, mayBeOnlyCopy }, onClose }: Props) {
  const [force, setForce] = useState(false)
  const loss = remedy && mayBeOnlyCopy && (
    <Notice tone="bad" title="This may be the only copy of some events.">
      {REMEDIES[remedy]}
    </Notice>
  )
  return (
    <ActionDialog
      title={`Delete ${name}`}
      action="Delete"
      danger
      disabled={mayBeOnlyCopy && !force}
      confirm={name}
      run={() =>
        call('DELETE', `mirrors/${name.replace('/*', '')}`, { query: { force } }).then(
          () => `Deleted ${name}`,
        )
      }
      onClose={onClose}
      preview={loss ?? <p>Deletes the copy at this site for good. The stream at {site} does not change.</p>}
    >
      {mayBeOnlyCopy && (
        <label className="row">
          <input type="checkbox" checked={force} onChange={({ target }) => setForce(target.checked)} />
          Delete it by force, and give up its events
        </label>
      )}
    </ActionDialog>
  )
}

function useText(label: string, hint?: string, { type = 'text', required = true, initial = '' } = {}) {
  const [text, setText] = useState(initial)
  const field = (
    <Field label={label} hint={hint}>
      <input
        {...{ type, required }}
        autoComplete="off"
        spellCheck={false}
        value={text}
        onChange={({ target }) => setText(target.value)}
      />
    </Field>
  )
  return [text.trim(), field] as const
}

interface SourceProps {
  sites: readonly SiteInfo[]
  onClose(): void
}

function useSource(sites: readonly SiteInfo[], known?: string) {
  const [from, setFrom] = useState((sites.find(({ name }) => name === known) ?? sites[0]!).name)
  const field = (
    <Field label="Source">
      <select value={from} onChange={({ target }) => setFrom(target.value)}>
        {sites.map(({ name }) => (
          <option key={name}>{name}</option>
        ))}
      </select>
    </Field>
  )
  return [from, field] as const
}

export function CreateMirror({ sites, onClose }: SourceProps) {
  const [name, nameField] = useText('Name', 'A stream or a set as scope/name, or a whole scope')
  const [from, fromField] = useSource(sites)
  const [groups, setGroups] = useState(true)
  return (
    <ActionDialog
      title="Create a mirror"
      action="Create"
      run={() => call('PUT', `mirrors/${name}`, { json: { from, groups } }).then(() => `Mirroring ${name}`)}
      onClose={onClose}
      preview={<p>This site keeps a read-only copy, with the same name and offsets as at {from}.</p>}
    >
      {nameField}
      {fromField}
      <label className="row">
        <input type="checkbox" checked={groups} onChange={({ target }) => setGroups(target.checked)} />
        Copy the positions of groups
      </label>
    </ActionDialog>
  )
}

export function Rejoin({ sites, mirror, onClose }: SourceProps & Partial<Props>) {
  const [name, nameField] = useText('Stream', 'As scope/stream', { initial: mirror?.name })
  const [from, fromField] = useSource(sites, mirror?.site)
  const run = async () => {
    const { streams } = await call<{ streams: Rejoining[] }>('POST', `mirrors/${name}/rejoin`, {
      json: { from },
    })
    const rescued = streams.flatMap(({ unreplicated }) => unreplicated ?? [])
    const notes = rescued.map(({ stream, events }) => `${stream} has ${format.plural(events, 'event')}`)
    return [`Rejoined ${name}`, ...notes].join('. ')
  }
  return (
    <ActionDialog
      title="Rejoin a stream"
      action="Rejoin"
      danger
      run={run}
      onClose={onClose}
      preview={
        <p>
          Use this after a forced promotion at {from}. The stream here stops accepting writes, and becomes a
          mirror. Events that only this site has move to <b>{name || 'NAME'}.unreplicated</b>.
        </p>
      }
    >
      {nameField}
      {fromField}
    </ActionDialog>
  )
}

export function AddSite({ onClose }: { onClose(): void }) {
  const [name, nameField] = useText('Name', 'For example, eu. An existing site gets the new settings.')
  const [uri, uriField] = useText('Address', 'For example, tls://eu.example.org:9090')
  const secret = { type: 'password', required: false }
  const [token, tokenField] = useText(
    'Token',
    'Needed if the site has users. It is never shown again.',
    secret,
  )
  const [ca, setCa] = useState('')
  const json = { uri, ...(token && { credentials: { token } }), ...(ca && { ca }) }
  return (
    <ActionDialog
      title="Add a site"
      action="Add"
      run={() => call('PUT', `sites/${name}`, { json }).then(() => `Added ${name}`)}
      onClose={onClose}
    >
      {nameField}
      {uriField}
      {tokenField}
      <Field label="CA certificate" hint="In PEM. Needed if the site has a private CA.">
        <textarea rows={2} value={ca} onChange={({ target }) => setCa(target.value)} />
      </Field>
    </ActionDialog>
  )
}

export function RemoveSite({ name, onClose }: { name: string; onClose(): void }) {
  return (
    <ActionDialog
      title={`Remove ${name}`}
      action="Remove"
      danger
      run={() => call('DELETE', `sites/${name}`).then(() => `Removed ${name}`)}
      onClose={onClose}
      preview={
        <p>
          Forgets the site's address and credentials. Retention here no longer waits for its mirrors, and may
          delete events that they lack. This fails while a mirror uses the site.
        </p>
      }
    />
  )
}
