// The entity cache, with which update decides without loading.

import { requireClone } from './clone.js'
import { milliseconds } from './duration.js'
import { type History, type HistoryAfter, isTrimmed, type Loaded, loadFrom } from './history.js'
import { parseMessages } from './json.js'
import { isJson, received } from './payload.js'
import { foldNew, type Snapshots } from './snapshots.js'
import type { Sender, Transport } from './transport.js'
import type { Published, Schemas } from './types.js'

/** How an EntityCache derives states, and how many it keeps for how long. */
export interface EntityCacheOptions<T = unknown, S = unknown> {
  /** The state before the first event, which clone copies for each key. */
  initial?: S
  /** Returns a new state for a key, instead of initial. */
  makeInitial?: () => S
  /**
   * Returns a copy of a state that shares nothing that fold or decide changes, as structuredClone does for plain data. It is
   * required unless every state is a primitive, such as a number or a string.
   */
  clone?(state: S): S
  /** Returns the state after an event. It may change the state that it gets. */
  fold?: Snapshots<T, S>['fold']
  /** Instead of initial and fold. Loads then start at the latest snapshot. */
  snapshots?: Snapshots<T, S>
  /** The most keys to remember. The least recently used one is forgotten first. Default: 10000. */
  maxKeys?: number
  /** How long a state is used until the key is loaded anew, from its snapshot or its first event. Default: '5m'. */
  ttl?: string
}

/** How many loads in a row have to find a key unchanged by other processes, before the cache is used for it again. */
const loadsAfterConflict = 2

/** @internal What a cache remembers of a key. */
export interface Entity<T, S> {
  /** Its messages are those that the last update has appended. */
  history: History<T>
  /** The state before these messages. */
  state: S
  expires: number
  /** The number of updates that still have to load first. */
  loadsDue: number
  /** The number of events after the latest snapshot. */
  unsaved: number
}

/**
 * Remembers the states of keys, so that update can decide and append without loading first. The broker refuses an append that
 * rests on an outdated state, and update then loads the events that it lacks.
 */
export class EntityCache<T = unknown, S = unknown> {
  /** @internal The least recently used first. */
  readonly entities = new Map<string, Entity<T, S>>()
  /** @internal */
  readonly ttl: number

  constructor(readonly options: EntityCacheOptions<T, S>) {
    const { initial, makeInitial, clone, fold, snapshots, maxKeys = 1, ttl = '5m' } = options
    if (snapshots ? fold || initial !== undefined : typeof fold !== 'function') {
      throw new TypeError('An EntityCache needs either fold and initial, or snapshots.')
    }
    if (makeInitial !== undefined && (snapshots || initial !== undefined || typeof makeInitial !== 'function')) {
      throw new TypeError('makeInitial is a function that replaces initial and snapshots.')
    }
    requireClone(makeInitial && !clone ? makeInitial() : (snapshots ?? options).initial, clone, 'the EntityCache')
    this.ttl = milliseconds(ttl)
    if (!(maxKeys >= 1 && this.ttl > 0)) {
      throw new RangeError("maxKeys must be at least 1, and ttl a duration such as '5m'.")
    }
  }
}

/** @internal The cache's part in one update. It takes the key's entry out, so that no other update sees it change. */
export class Caching<T, S> {
  /** The entity that resume goes on from. */
  resuming?: Entity<T, S>
  /** The latest entity whose state nothing has begun to change. */
  private known?: Entity<T, S>
  /** The entry to put back. */
  private entity?: Entity<T, S>
  /** A copy of the state that decide has got. */
  private state?: S
  private readonly name: string
  /** The last version that this process has seen. */
  private version?: number
  private loadsDue: number

  constructor(
    private readonly client: Transport,
    private readonly cache: EntityCache<T, S>,
    private readonly stream: string,
    private readonly key: string,
  ) {
    this.name = JSON.stringify([stream, String(key)])
    this.known = cache.entities.get(this.name)
    cache.entities.delete(this.name)
    this.version = this.known?.history.version
    this.loadsDue = this.known?.loadsDue ?? 0
  }

  /** The number of events after which a snapshot is due. */
  private get every(): number {
    const { snapshots } = this.cache.options
    return snapshots ? (snapshots.every ?? 100) : Number.POSITIVE_INFINITY
  }

  /** The known entity, unless it has expired or a snapshot is due. */
  private get usable(): Entity<T, S> | undefined {
    const { known } = this
    return known && known.expires > performance.now() && known.unsaved < this.every ? known : undefined
  }

  /** Returns the history to decide on without a load, if there is one. */
  remembered(allowErased: boolean): History<T> | undefined {
    const known = this.usable
    if (!known || known.loadsDue > 0 || (known.history.partlyErased && !allowErased)) {
      return
    }
    this.known = undefined
    this.resuming = known
    return known.history
  }

  /**
   * Loads the events that the known entity lacks. The broker checks it as it checks a snapshot. Resolves to nothing if the key has
   * to be loaded anew. Otherwise the history is one for resume if resuming is set, or else the key's whole history.
   */
  async catchUp(sender: Sender, dedupId?: string): Promise<Loaded<T, S> | undefined> {
    const known = this.usable
    this.entity = undefined
    this.resuming = undefined
    if (!known) {
      return
    }
    const { version, basis, messages, gaps, partlyErased } = known.history
    const untilSnapshot = Number.isFinite(this.every) ? Math.ceil(this.every - known.unsaved) : undefined
    const start = { version, basis, state: known.state }
    const loaded = await loadFrom<T, S>(sender, this.stream, this.key, 1, start, dedupId, untilSnapshot)
    this.known = undefined
    if (loaded.appended || !(loaded.snapshot || this.cache.options.snapshots)) {
      return loaded
    }
    if (!continues(known.history, loaded) || known.unsaved + loaded.messages.length >= this.every) {
      return
    }
    this.noteLoad(loaded)
    this.resuming = { ...known, loadsDue: this.loadsDue, unsaved: known.unsaved + loaded.messages.length }
    return { ...loaded, messages: messages.concat(loaded.messages), gaps, partlyErased }
  }

  /** Returns a history from remembered or catchUp as decide gets it. */
  resume(history: History<T>): History<T> & { state: S } {
    const entity = this.resuming as Entity<T, S>
    return this.keep({ ...entity, history, state: this.fold(entity.state, history) })
  }

  /** Returns a loaded history as decide gets it. With snapshots, it has its state already. */
  load(history: History<T> & { state?: S }): History<T> & { state: S } {
    const { options, ttl } = this.cache
    this.noteLoad(history)
    this.known = undefined
    const state = options.snapshots ? (history.state as S) : this.fold(this.initial(), history)
    const unsaved = history.messages.length < this.every ? history.messages.length : 0
    return this.keep({ history, state, expires: performance.now() + ttl, loadsDue: this.loadsDue, unsaved })
  }

  private noteLoad({ version }: History<T>): void {
    this.loadsDue = (this.version ?? version) === version ? Math.max(this.loadsDue - 1, 0) : loadsAfterConflict
    this.version = version
  }

  /** Throws unless the cache could go on from the state that decide has got, with the events that it has returned. */
  foldNew(events: History<T>['messages']): void {
    const state = foldNew(this.step, this.copy(this.state as S), events)
    requireClone(state, this.cache.options.clone, 'the EntityCache')
  }

  private copy(state: S): S {
    const { clone } = this.cache.options
    requireClone(state, clone, 'the EntityCache') // a fold may turn a primitive into an object
    return clone ? clone(state) : state
  }

  private initial(): S {
    const { makeInitial, initial } = this.cache.options
    return makeInitial ? makeInitial() : this.copy(initial as S)
  }

  private get step(): Snapshots<T, S>['fold'] {
    return (this.cache.options.snapshots ?? this.cache.options).fold as Snapshots<T, S>['fold']
  }

  private fold(start: S, { messages }: History<T>): S {
    const { step } = this
    return messages.reduce((state, event) => step(state, event), start)
  }

  /** Keeps a copy that decide cannot change. A trimmed history is not kept: later updates have to see its gap. */
  private keep(entity: Entity<T, S>): History<T> & { state: S } {
    const { version, first, gaps, basis, beforeGap, partlyErased } = entity.history
    const history = {
      version,
      first,
      basis,
      messages: [],
      ...(gaps && { gaps }),
      ...(beforeGap && { beforeGap }),
      ...(partlyErased && { partlyErased }),
    }
    const state = this.copy(entity.state)
    const copy = { state, history: { ...history, messages: [], ...(gaps && { gaps: gaps.map((gap) => ({ ...gap })) }) } }
    this.state = state
    this.entity = basis && !isTrimmed(history) ? { ...entity, ...copy } : undefined
    this.known = this.entity
    return { ...history, state: entity.state }
  }

  /** Adds the events of a request, as a load would return them. The broker dates no duplicate. */
  appended(stored: Published[], request: string): void {
    const { entity } = this
    this.entity = undefined
    if (entity && stored.every(({ publishedAt }) => publishedAt)) {
      const messages = eventsIn<T>(request, this.client.options.bigints, stored)
      const { beforeGap: _, ...earlier } = entity.history // the key's last message now follows the gap
      const history = { ...earlier, version: messages.at(-1)?.version ?? 0, messages }
      this.entity = { ...entity, history, unsaved: entity.unsaved + messages.length }
    }
  }

  /** Puts the entry back, and forgets the oldest ones. */
  close(): void {
    const { entities, options } = this.cache
    if (this.entity) {
      entities.set(this.name, this.entity)
    }
    for (const [name, { expires }] of entities) {
      if (entities.size <= (options.maxKeys ?? 10_000) && expires > performance.now()) {
        return
      }
      entities.delete(name)
    }
  }
}

/**
 * Whether a history has all the events after a cached one, and none before them has changed. The broker only counts a key's erased
 * events, so that is certain if the basis is the same, or if the key has never lost an event.
 */
function continues(before: History, loaded: HistoryAfter): boolean {
  const complete = loaded.snapshot !== undefined && loaded.version === before.version + loaded.messages.length
  return complete && (loaded.basis === before.basis || (loaded.first === 1 && !loaded.partlyErased))
}

type Assigned = Pick<Published, 'messageId' | 'originMessageId' | 'offset' | 'version' | 'publishedAt'>

/** @internal Returns what the broker might assign to the events that follow a version. */
export function provisionalResults(version: number, length: number): Assigned[] {
  const publishedAt = new Date().toISOString()
  return Array.from({ length }, (_, n) => {
    const id = 2 ** 52 + n // a fold may insist on ascending ids and offsets
    return { messageId: id, originMessageId: id, offset: id, version: version + 1 + n, publishedAt }
  })
}

/** @internal Returns the events of a request with these results, as a load would. */
export function eventsIn<T>(request: string, bigints: boolean | undefined, stored: Assigned[]): History<T>['messages'] {
  return parseMessages<{ messages: Schemas['Message'][] }>(request, bigints).messages.map((sent, n) => {
    const { routingKey, payload, causedBy } = sent
    const { messageId, originMessageId, offset, version, publishedAt }: Partial<Assigned> = stored[n] ?? {}
    const { 'leat-log': _, ...headers } = Object(sent.headers) // the broker does not store that one
    const contentType = sent.contentType || (sent.payloadBase64 === undefined ? 'application/json' : 'application/octet-stream')
    // Under another content type, the broker returns the text of a JSON value as bytes.
    const payloadBase64 =
      sent.payloadBase64 ?? (isJson(contentType) ? undefined : new TextEncoder().encode(`${payload}`).toBase64())
    const content = { routingKey, payload, payloadBase64, contentType, headers, ...(causedBy?.length && { causedBy }) }
    return received({ offset, messageId, originMessageId, version, publishedAt, ...content } as Schemas['StreamMessage'], bigints)
  })
}
