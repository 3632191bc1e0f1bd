/**
 * Mirrors aliases and their switches. A switch reaches a mirror in three steps, so that no key has later events there
 * without its earlier ones:
 *
 * 1. The old stream gets its last events, and notes `mirror.continuesIn`.
 * 2. The new stream, which has waited for that, gets the epoch of the switch.
 * 3. The old stream is sealed, and continues in the new one.
 */
import { sleep } from '../../base/concurrency/waiting.ts'
import { isDeepStrictEqual } from '../../base/equal.ts'
import type { Round } from '../../protocol/admin/mirror-rounds.ts'
import { scopedName } from '../../protocol/names.ts'
import { leadsInto } from '../names/chain.ts'
import { currentEpoch } from '../stream/history.ts'
import type { StreamRecord } from '../stream/lifecycle.ts'
import type { ScopeTable } from '../stream/streams.ts'
import type { CopierHooks, CopyContext } from './copying/copier.ts'
import type { Copiers } from './copying/copiers.ts'
import type { MirrorParts } from './parts.ts'
import { reasonOf } from './rules.ts'

/** How long one stream of a switch waits for the other before that counts as a failure. */
export const SWITCH_WAIT = { ms: 10_000, pollMs: 50 } as const

/** The source's side. It runs under the stream's lock. */
export async function describeSwitches(
  { names, streams }: MirrorParts,
  { open, stream }: { readonly open: ScopeTable; readonly stream: string },
  record: StreamRecord,
): Promise<Pick<Round, 'aliases' | 'continues' | 'continuedIn'>> {
  const { continues, continuedIn } = record
  const before = continues && (await streams.peek(open, continues.stream))
  // `continues` is written before the switch, which may then have failed.
  const isSwitched =
    before === undefined || leadsInto(before.continuedIn ?? before.mirror?.continuesIn, stream, record)
  const hasNext =
    continuedIn && leadsInto(continuedIn, continuedIn.stream, await streams.peek(open, continuedIn.stream))
  return {
    aliases: (await names.aliasesOf(open, stream)).map(({ name, switches, former }) => ({
      name,
      switches,
      former,
    })),
    continues: isSwitched ? continues : undefined,
    continuedIn: hasNext ? continuedIn : undefined,
  }
}

/** Step 3, if the first two are done. It needs no source. */
export async function finishSwitch(
  { streams, aliases }: MirrorParts,
  open: ScopeTable,
  stream: string,
): Promise<void> {
  const link = (await streams.peek(open, stream))?.mirror?.continuesIn
  const next = link && (await streams.read(open, link.stream))
  if (link === undefined || next?.continues?.stream !== stream || next.mirror?.isComplete === false) return
  if (currentEpoch(next) >= link.epoch) await aliases.copySwitch(open, stream, link)
}

/** The mirror of the stream that the round's stream continues, while it is running and has not finished the switch. */
export async function unfinishedBefore(
  { streams }: MirrorParts,
  open: ScopeTable,
  { continues }: Round,
): Promise<StreamRecord['mirror']> {
  const before = continues && (await streams.peek(open, continues.stream))
  return before?.continuedIn === undefined && before?.mirror?.stop === undefined ? before?.mirror : undefined
}

/** The mirror's side. */
export class AliasCopies implements CopierHooks {
  readonly #with: MirrorParts
  readonly #copiers: () => Copiers

  constructor(parts: MirrorParts, copiers: () => Copiers) {
    this.#with = parts
    this.#copiers = copiers
  }

  async beforeRound({ open, record, replica, signal }: CopyContext, round: Round): Promise<void> {
    const { continues } = round
    if (continues === undefined || isDeepStrictEqual(continues, record.continues)) return
    for (let waitedMs = 0; ; waitedMs += SWITCH_WAIT.pollMs) {
      const before = await unfinishedBefore(this.#with, open, round)
      // A first copy may take hours, and cannot be promoted anyway.
      if (before?.isComplete !== true || before.continuesIn !== undefined) break
      if (waitedMs >= SWITCH_WAIT.ms)
        throw new Error(
          `The stream continues ${scopedName(open.scope, continues.stream)}, whose last events have not arrived`,
        )
      await sleep(this.#with.host.clock, SWITCH_WAIT.pollMs, signal)
    }
    await replica.change((now) => ({ ...now, continues }))
  }

  async afterRound(context: CopyContext, round: Round): Promise<void> {
    const { open, name, record } = context
    const { aliases, continues } = round
    // A successor that has not taken over yet may lack the newest aliases of this site.
    if (round.isPartial || record.continuedIn !== undefined || record.mirror.successor !== undefined) return
    if (continues !== undefined) await finishSwitch(this.#with, open, continues.stream)
    if (aliases !== undefined && (await unfinishedBefore(this.#with, open, round)) === undefined)
      await this.#with.aliases.copy(open, name.stream, aliases)
    await this.#followSwitch(context, round)
  }

  async #followSwitch(
    { open, name, record, replica }: CopyContext,
    { continuedIn, topic }: Round,
  ): Promise<void> {
    if (continuedIn === undefined || topic?.cuts.every(({ isFinal }) => isFinal) === false) return
    if (record.mirror.continuesIn === undefined) await replica.update({ continuesIn: continuedIn })
    await finishSwitch(this.#with, open, name.stream)
    if ((await replica.record()).continuedIn !== undefined) return
    const next = (await this.#with.streams.peek(open, continuedIn.stream))?.mirror
    const { retentionPolicy, tiering } = record.settings
    try {
      if (next?.stop !== undefined) throw new Error('Its mirror has stopped')
      if (next === undefined)
        await this.#copiers().create(open, continuedIn.stream, record.mirror, {
          retentionPolicy,
          ...(tiering && { tiering }),
        })
    } catch (cause) {
      throw new Error(
        `The source continues in ${scopedName(open.scope, continuedIn.stream)}. ${reasonOf(cause)}`,
        { cause },
      )
    }
  }
}
