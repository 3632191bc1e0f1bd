/** What the runs of scenario.test.ts must cover, and their seeds. `node scripts/combined-seeds.ts` finds new ones. */
import { ALL_FEATURES } from './features.ts'
import { DISTURBANCES, OUTAGES } from './pipeline/faults.ts'
import { ACTIONS } from './scenario.ts'

/** Cheap seeds that together cover every feature, action and effect. */
export const SEEDS: readonly number[] = [
  4, 5, 27, 30, 46, 52, 60, 116, 168, 407, 472, 473, 1012, 1053, 1063, 1103, 1140, 2110, 5712, 6662,
]

/** Each change of the product shifts the runs. These are played only while something is missing. */
export const SPARE_SEEDS: readonly number[] = [
  5211, 7555, 6296, 2435, 4678, 7446, 7400, 7125, 10094, 8436, 7140, 7011, 7664,
]

/** An action proves nothing unless these follow from it. */
const EFFECTS = [
  'client write',
  'client transaction',
  'kafka write',
  'kafka transaction',
  'kafka long transaction',
  ...['quota', 'guarantee'].map((obstacle) => `a ${obstacle} forbids the cut`),
  ...['switch', 'promotion'].map((move) => `a batch is repeated after a ${move}`),
  'segments merge during a delivery',
  'a leader dies between a delivery and its cursor',
  'a replaced leader still delivers',
  "a stream's job from Kafka runs in key order",
  ...['stream', 'topic'].map((kind) => `a share group reads a ${kind}`),
  'expiry waits for an inbox',
  'client transaction in a topic',
  'client tombstone',
  'kafka tombstone',
  'a write is refused with quota-exceeded',
  ...['values', 'envelopes', 'a refusal'].map((got) => `Pravega's reader gets ${got}`),
  'a write ends as aborted',
  'a write ends as unknown-outcome',
  'a conditional write ends as stored',
  'a conditional write ends as conflict',
  'a record is deleted',
  'a record is compacted in the stream',
  'a record is compacted in the topic',
  'a tombstone is compacted',
  'a record is archived',
  'a group continues in a stream',
  'a group continues in a topic',
  'a group continues in a set',
  'a saved position continues',
  ...['a saved position', 'a group', 'process()'].map((reader) => `${reader} fails behind deleted events`),
  ...['a saved position', 'a group'].map((reader) => `${reader} fails behind deleted tombstones`),
  ...['switch', 'promotion'].map((move) => `a keyed write is repeated after a ${move}`),
  'a period is read again',
  'a group continues after its alias is pointed elsewhere',
  'a saved position is lost',
  'a job runs in key order',
  'a job is blocked',
  'a job is acknowledged late',
  'a key is cancelled',
  'a queue pauses',
  'a handler blocks',
  'a handler hangs',
  'a handler succeeds after its time limit',
  'a handler throws',
  'an ordered job outlasts a growth',
  ...['group', 'queue'].flatMap((holder) => [
    ...['retention by age', 'retention by size', 'retention.bytes', 'expiry'].map(
      (deleter) => `${deleter} waits for a ${holder}`,
    ),
    ...['a maximum', 'truncation'].map((deleter) => `${deleter} takes from a ${holder}`),
  ]),
  'expiry waits for a group at a mirror',
  'a job becomes a dead letter',
  'a dead letter is sent back',
  'a delayed job runs',
  'a replica dies at its commit point',
  'a relay continues after a conflict',
  'a queue skips ticks',
  'ticks are cancelled before their queue exists',
  'process() continues',
  'process() moves to another site',
  ...['late', 'future', 'no-time'].map((reason) => `an event is uncounted as ${reason}`),
  ...['a mirror', 'a set', 'an alias', "Kafka's records"].map((input) => `windows count ${input}`),
  ...['a promotion', 'a stream restore', 'a restore'].map((change) => `windows continue after ${change}`),
  'a worker of windows dies at a commit point',
  'a turn of a loop is cut',
  'a turn of process() is cut',
  'a segment is handed over by busy time',
  'a stream splits for its readers',
  "a handler's signal aborts",
  'consume() leaves a stuck handler',
  'a worker is killed in its handler',
  'a worker repeats the events of another',
  'slow workers read a mirror',
  'slow workers read a set',
  'a forced promotion loses outputs',
  'work needs a start after a promotion',
  'a queue continues after a planned promotion',
  'a queue continues after a forced promotion',
  'a mirror catches up',
  'a mirror stops',
  'a mirror keeps more than its source',
  'a rejoin saves records',
  'a destroyed cluster is restored',
  'a backup is restored twice',
  'backups continue after a restore',
  'a backup of an older history is refused',
  'a reader stays connected through a restore',
  'a restored old source is fenced',
  ...['with', 'without'].map((form) => `a database ${form} a bucket is rolled back`),
  'a source is rolled back',
  'a mirror is rolled back',
  'a stream expires',
  'work continues after an accepted loss',
  'a user is added',
  'a user is removed',
  'a similar name gives no right',
  'crash during an action',
]

export const TO_COVER: ReadonlySet<string> = new Set([...ALL_FEATURES, ...Object.keys(ACTIONS), ...EFFECTS])

/** For the runs that have only a pipeline. `node scripts/combined-seeds.ts --pipeline` finds new ones. */
export const PIPELINE_SEEDS: readonly number[] = [1525, 2125, 2585, 2699]

export const PIPELINE_TO_COVER: ReadonlySet<string> = new Set([
  ...Object.keys(OUTAGES),
  ...Object.keys(DISTURBANCES),
  'cluster',
  'a punctual writer is refused',
  'a transaction withholds readings',
  'an absent writer is late',
])
