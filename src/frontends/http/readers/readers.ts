/**
 * The readers of groups that stand in for HTTP clients. In a cluster, a reader's name decides which node has it, and the
 * other nodes forward its calls. A reader moves by joining its group on another node, which replaces the one with the same name.
 */
import { JsonWriter } from '../../../base/parsing/json-writer.ts'
import type { Caller } from '../../../access/caller.ts'
import { readerReplaced } from '../../../client/errors.ts'
import type { GroupHandle } from '../../../client/group-handle.ts'
import type { OnMissed } from '../../../client/read/gaps.ts'
import { rawStream, type RawEvent, recordOf } from '../../../client/records.ts'
import { routingKeyHash } from '../../../protocol/hash.ts'
import { scopedName, writtenName } from '../../../protocol/names.ts'
import type { Backend } from '../../backend.ts'
import type { Sessions } from '../../sessions.ts'
import type { HttpNodes } from '../context.ts'
import { METADATA_BYTES_USUAL, writeRecord } from '../event-bodies.ts'
import { streamMember } from '../event-text.ts'
import { HttpError, type Problem, problemOf } from '../problems.ts'
import { type Batch, nodeOfReceipt, type Poll, PolledReader, staleReceipt } from './reader.ts'

export interface ReaderName {
  readonly scope: string
  readonly group: string
  readonly id: string
  /** The stream of the scope through which the group is opened. */
  readonly stream: string
  /** Changes when the group is reset or recreated. */
  readonly version: string
}

/** A poll is `wait` and then `take`, so that the client's node can reserve memory for the events before it gets them. */
interface Calls {
  wait(poll: Poll): Batch
  /** The events as a JSON array, or undefined if the batch is gone. They name their stream unless it is `stream`. */
  take(request: { receipt: string; stream: string }): string | undefined
  acknowledge(request: { receipt: string }): undefined
  /** False if the reader had already left. */
  close(request: object): boolean
}

type Call = { [K in keyof Calls]: { readonly kind: K } & Parameters<Calls[K]>[0] }[keyof Calls]

interface Forwarded {
  readonly name: ReaderName
  readonly call: Call
  readonly credentials: Omit<Caller, 'identity'>
}

interface Reply {
  readonly result?: unknown
  readonly problem?: Problem
}

interface Parts {
  readonly backend: Backend
  readonly sessions: Sessions
  /** Absent on a single server. */
  readonly nodes?: HttpNodes | undefined
  readonly closing: AbortSignal
}

export class PolledReaders {
  readonly #parts: Parts
  readonly #readers = new Map<string, PolledReader>()

  constructor(parts: Parts) {
    this.#parts = parts
    parts.closing.addEventListener('abort', () => {
      for (const reader of this.#readers.values()) void reader.close(parts.closing.reason)
    })
  }

  /** Check the caller's rights first, because a reader holds events that it has fetched earlier. */
  async call<C extends Call>(
    name: ReaderName,
    call: C,
    caller: Caller,
    signal: AbortSignal,
  ): Promise<ReturnType<Calls[C['kind']]>> {
    type Result = ReturnType<Calls[C['kind']]>
    const { nodes } = this.#parts
    const node = nodes && nodeOf(nodes, name, call)
    if (node === undefined || node === nodes!.self())
      return (await this.#serve(name, call, caller, signal)) as Result
    const { authorization, peer, remoteAddress } = caller
    const request: Forwarded = {
      name,
      call,
      credentials: { authorization, peer, remoteAddress },
    }
    const { result, problem }: Reply = await nodes!.forward(node, request, signal).catch(() => {
      signal.throwIfAborted()
      throw new HttpError(503, 'The node that has this reader did not answer. Repeat the call', 'unavailable')
    })
    if (problem !== undefined) throw new HttpError(problem.status, problem.detail, problem.code)
    return result as Result
  }

  async serveForwarded(request: object, signal: AbortSignal): Promise<Reply> {
    const { backend } = this.#parts
    const { name, call, credentials } = request as Forwarded
    try {
      const { authorization, peer, remoteAddress } = credentials
      const identity = await backend.identify(authorization, remoteAddress, peer, signal)
      return {
        result: await this.#serve(name, call, { authorization, peer, remoteAddress, identity }, signal),
      }
    } catch (error) {
      const problem = problemOf(error)
      if (problem.code === 'internal' && !signal.aborted) backend.onFailure({ rpc: 'HTTP reader', error })
      return { problem }
    }
  }

  async #serve(name: ReaderName, call: Call, caller: Caller, signal: AbortSignal): Promise<unknown> {
    const reader = this.#find(name, caller)
    reader?.renew(caller)
    switch (call.kind) {
      case 'wait': {
        const { onMissed = 'fail' } = call
        if (reader?.parts.onMissed !== onMissed) await reader?.close()
        else if (this.#parts.nodes !== undefined) await reader.closeIfReplaced(signal)
        return (this.#find(name, caller) ?? this.#join(name, caller, onMissed)).poll(call, signal)
      }
      case 'take': {
        const events = reader?.eventsOf(call.receipt)
        return events && showEvents(writtenName(call.stream), events)
      }
      case 'acknowledge':
        if (reader === undefined) throw staleReceipt()
        return reader.acknowledge(call.receipt, signal)
      case 'close':
        await reader?.close()
        return reader !== undefined
    }
  }

  /** The caller's own reader of this name. */
  #find(name: ReaderName, caller: Caller): PolledReader | undefined {
    const reader = this.#readers.get(keyOf(name))
    if (reader?.parts.version === name.version) return reader.serves(caller) ? reader : undefined
    void reader?.close()
    return undefined
  }

  #join(name: ReaderName, caller: Caller, onMissed: OnMissed): PolledReader {
    const { backend, sessions, nodes, closing } = this.#parts
    const { scope, stream, group, id, version } = name
    closing.throwIfAborted()
    const key = keyOf(name)
    void this.#readers.get(key)?.close(readerReplaced(scopedName(scope, group), id))
    const session = sessions.hold(caller)
    try {
      const reader = new PolledReader({
        backend,
        caller,
        session,
        group: rawStream(session.store, { scope, stream }).group(
          writtenName(group),
        ) as GroupHandle<Uint8Array>,
        version,
        id,
        onMissed,
        node: nodes?.self(),
        onClose: () => this.#readers.delete(key),
      })
      this.#readers.set(key, reader)
      return reader
    } finally {
      session.release()
    }
  }
}

function keyOf({ scope, group, id }: ReaderName): string {
  return `${scope}/${group}/${id}`
}

/**
 * Rendezvous hashing, so that few readers move when a node joins or drains. A receipt goes to the node that has issued
 * it, so a reader moves only between batches, and repeats nothing.
 */
function nodeOf(nodes: HttpNodes, name: ReaderName, call: Call): number | undefined {
  const all = nodes.all()
  if ('receipt' in call) return all.find(({ id }) => id === nodeOfReceipt(call.receipt))?.id
  return all
    .filter(({ isActive }) => isActive)
    .map((node) => ({ id: node.id, weight: routingKeyHash(`${node.name}/${keyOf(name)}`) }))
    .toSorted((one, other) => other.weight - one.weight)[0]?.id
}

function showEvents(asked: string, events: readonly RawEvent[]): string {
  const json = new JsonWriter(
    events.reduce((sum, { value }) => sum + (value?.length ?? 0) + METADATA_BYTES_USUAL, 0),
  ).text('[')
  for (const [nth, event] of events.entries()) {
    writeRecord(json.text(nth === 0 ? '{' : ',{'), recordOf(event))
    json.text(`${streamMember(asked, event.stream)},"pointer":"${event.pointer}"}`)
  }
  return json.text(']').toString()
}
