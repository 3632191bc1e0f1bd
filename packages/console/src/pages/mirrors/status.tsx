/** The state of a mirror, for the list and for its stream's page. */
import { useAwaySince } from '../../api/http.ts'
import { healthOf, type MirrorStatus } from '../../api/types.ts'
import { Badge, Card, Facts, format, Notice } from '../../ui/index.ts'

const UNHEALTHY = {
  stopped: { tone: 'bad', reason: 'Copying has ended.' },
  failing: { tone: 'bad', reason: 'The source does not answer.' },
  lagging: { tone: 'warning', reason: 'The mirror is far behind its source.' },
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
  if (isAway && !fault) return <Badge>Unknown</Badge>
  const { state } = mirror
  return (
    <Badge tone={fault?.tone ?? (state === 'following' ? 'good' : undefined)}>
      {state[0]!.toUpperCase() + state.slice(1)}
    </Badge>
  )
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
  if (fault === undefined) return mirror.warning ? <Notice tone="warning">{mirror.warning}</Notice> : null
  return (
    <Notice tone={fault.tone} title={`This mirror is ${mirror.state}, and may lack events.`}>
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
          'Behind by': format.duration(mirror.lagMs),
          'Lag in bytes': bytesBehind(mirror),
          'Last contact': lastContact(mirror),
        }}
      />
    </Card>
  )
}
