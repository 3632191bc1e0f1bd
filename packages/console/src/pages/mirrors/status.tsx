/** The state of a mirror, for the list and for its stream's page. */
import { useAwaySince } from '../../api/http.ts'
import { healthOf, type MirrorStatus } from '../../api/types.ts'
import { Badge, Card, Facts, format, Notice } from '../../ui/index.ts'

const UNHEALTHY = {
  stopped: { tone: 'bad', label: 'Stopped', reason: 'Copying has ended.' },
  stalled: { tone: 'bad', label: 'Stalled', reason: 'The source does not answer.' },
  lagging: { tone: 'warning', label: 'Lagging', reason: 'The mirror is far behind its source.' },
} as const

/** Undefined for a healthy mirror. */
export function faultOf(mirror: MirrorStatus) {
  const health = healthOf(mirror)
  if (health === 'healthy') return undefined
  return { ...UNHEALTHY[health], reason: mirror.reason ?? UNHEALTHY[health].reason }
}

export function MirrorState({ mirror }: { mirror: MirrorStatus }) {
  const isAway = useAwaySince() !== undefined
  const fault = faultOf(mirror)
  if (fault) return <Badge tone={fault.tone}>{fault.label}</Badge>
  if (isAway) return <Badge>Unknown</Badge>
  return mirror.state === 'copying' ? <Badge>First copy</Badge> : <Badge tone="good">Following</Badge>
}

/** Without contact, the source may have grown by any amount. */
export function bytesBehind(mirror: MirrorStatus): string {
  if (['healthy', 'lagging'].includes(healthOf(mirror))) return format.bytes(mirror.lagBytes)
  return mirror.lagBytes ? `At least ${format.bytes(mirror.lagBytes)}` : 'Unknown'
}

export const lastContact = ({ lastContactAgoMs: ms }: MirrorStatus) =>
  ms === undefined ? 'None yet' : ms < 1000 ? 'Just now' : `${format.duration(ms)} ago`

export function MirrorNotice({ mirror }: { mirror: MirrorStatus }) {
  const fault = faultOf(mirror)
  if (fault === undefined) return null
  return (
    <Notice tone={fault.tone} title={`This mirror is ${fault.label.toLowerCase()}, and may lack events.`}>
      {fault.reason}
    </Notice>
  )
}

export function MirrorCard({ mirror }: { mirror: MirrorStatus }) {
  return (
    <Card title="Mirror" note="Read-only until it is promoted">
      <Facts
        of={{
          Source: <a href="#/mirrors">{mirror.site}</a>,
          'Lag in time': format.duration(mirror.lagMs),
          'Lag in bytes': bytesBehind(mirror),
          'Last contact': lastContact(mirror),
        }}
      />
    </Card>
  )
}
