// The messages of a routing key in a versioned stream.

import { shareClass } from './copies.js'
import { LeatError } from './error.js'
import { type ContentOptions, type Received, received } from './payload.js'
import type { Sender } from './transport.js'
import type { Published, Schemas } from './types.js'

/** A payload for append or update, with headers or a content type of its own. */
export class EventData<T = unknown> {
  constructor(
    readonly payload: T,
    readonly options: ContentOptions = {},
  ) {}

  static {
    shareClass(EventData, 'EventData')
  }
}

/** The state of a key at a version, which the application has derived and stored. */
export interface Snapshot<S = unknown> {
  version: number
  state: S
  /**
   * The basis of the history from which the state was derived. Without it, the snapshot is ignored if it might predate an erasure in the key,
   * a restore, or the stream's recreation.
   */
  basis?: string
}

/** The messages of a routing key in a versioned stream. */
export interface History<T = unknown> {
  /** The version of the key; 0 if it is new. */
  version: number
  /** The lowest version that the stream keeps; above 1 if retention has removed messages. */
  first: number
  messages: Received<Schemas['StreamMessage'], T>[]
  /** The versions that were asked for and have no message, with the cause. Absent if there are none. */
  gaps?: Gap[]
  /** To store in a snapshot that is derived from this history. Absent after fromVersion. */
  basis?: string
  /** True if the key may have had later versions, because a gap in the log follows its last message. Otherwise absent. */
  beforeGap?: boolean
  /** True if some events of the key were erased. Otherwise absent. A key that was erased whole begins anew. */
  partlyErased?: boolean
}

/** A history that may begin with a snapshot. */
export interface HistoryAfter<T = unknown, S = unknown> extends History<T> {
  /** The state that the messages follow. Absent if there is none, or it is no longer valid. */
  snapshot?: Snapshot<S>
}

type Gap = Schemas['KeyGap']

/** @internal */
export type Loaded<T, S> = HistoryAfter<T, S> & { appended?: Published[] }

/** Whether retention has removed events on which the key's state depends. */
export function isTrimmed({ gaps = [] }: Pick<History, 'gaps'>): boolean {
  return gaps.some(({ cause }) => cause === 'retention')
}

/** Returns the error for an update of a history that lacks events. */
export function refusalOf(history: History, stream: string, key: string, allowErased?: boolean): LeatError | undefined {
  const lacks = `has removed a part of the history of ${key} in ${stream}.`
  if (isTrimmed(history)) {
    return new LeatError('history_trimmed', `Retention ${lacks}`)
  }
  const advice = 'If the decision does not need the erased events, pass allowErased: true.'
  return history.partlyErased && !allowErased ? new LeatError('history_trimmed', `An erasure ${lacks} ${advice}`) : undefined
}

/** Refuses a missing key, which a URL and a JSON body would turn into two different ones. */
export function checkKey(key: unknown): void {
  if (key === undefined || key === null || Array.isArray(key) || Number.isNaN(key)) {
    throw new TypeError('key must be a string.')
  }
}

/** @internal */
export async function loadAfter<T, S>(
  client: Sender,
  stream: string,
  key: string,
  snapshot?: Snapshot<S>,
  dedupId?: string,
): Promise<Loaded<T, S>> {
  const start = snapshot || { version: 0, state: null }
  const { snapshot: valid, ...history } = await loadFrom<T>(client, stream, key, 1, start, dedupId)
  return valid && snapshot ? { ...history, snapshot } : history
}

/**
 * @internal Joins the pages of a key from a version on, or those after a snapshot. It stops at a page that reports the append with
 * dedupId. With onePageOf, it stops after the first page, which has at most so many messages.
 */
export async function loadFrom<T, S = unknown>(
  client: Sender,
  stream: string,
  key: string,
  version: number,
  snapshot?: Snapshot<S>,
  dedupId?: string,
  onePageOf?: number,
): Promise<Loaded<T, S>> {
  checkKey(key)
  const limit = Math.min(onePageOf ?? 1000, 1000)
  let history: HistoryAfter<T, S> = { version: 0, first: 1, messages: [] }
  for (let from = version; ;) {
    const start = snapshot && from === version ? { snapshot: snapshot.version, basis: snapshot.basis || undefined } : { from }
    const address = { path: { name: stream }, query: { routingKey: key, limit, dedupId: dedupId || undefined, ...start } }
    const page = await client.send<Schemas['KeyPage']>('get', '/v1/streams/{name}/keys/-', address, { messages: true })
    const { first, basis, snapshotValid, appended } = page
    if (appended) {
      return { ...history, appended }
    }
    if (from === version) {
      history = { version: 0, first, messages: [], ...(basis && { basis }), ...(snapshotValid && { snapshot }) }
    } else if (page.first > from || page.version < from) {
      from = version // start over: retention or erasure invalidated the pages read so far
      continue
    }
    history.version = page.version
    history.messages.push(...page.messages.map((wire) => received<T, Schemas['StreamMessage']>(wire, client.options.bigints)))
    if (page.gaps?.length) {
      history.gaps = (history.gaps ?? []).concat(page.gaps)
    }
    if (page.partlyErased) {
      history.partlyErased = true
    }
    if (page.next === undefined || onePageOf) {
      return page.beforeGap ? { ...history, beforeGap: true } : history
    }
    from = page.next
  }
}
