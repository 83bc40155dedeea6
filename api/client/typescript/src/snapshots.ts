// Snapshots that update loads and stores by itself.

import { type Decode, PayloadError } from './decode.js'
import { LeatError } from './error.js'
import { describe, Nack } from './failure.js'
import { type History, type HistoryAfter, isTrimmed, loadAfter, refusalOf, type Snapshot } from './history.js'
import { parse, stringify } from './json.js'
import { opened, received } from './payload.js'
import type { TimeLimit } from './time_limit.js'
import { type Transport, withSignal } from './transport.js'
import type { Schemas } from './types.js'
import { type Upload, unlessStalled } from './upload.js'

/** How update derives the state of a key from its events, and where it keeps snapshots of that state. */
export interface Snapshots<T = unknown, S = unknown> {
  /**
   * A versioned stream for the snapshots. Use a new one when the fold changes. A snapshot is ignored and replaced if initial has
   * gained or lost a field since, and its state has not.
   */
  stream: string
  /** The state before the first event. States have to be plain JSON values: no Date, Map or instance of a class. */
  initial: S
  /** Returns the state after an event. It may change the state that it gets. If it throws for a new event, none is stored. */
  fold: (state: S, event: History<T>['messages'][number]) => S
  /** The number of events after which a new snapshot is stored. Default: 100. */
  every?: number
}

/** The payload of a snapshot. Plain JSON has no type, but the initial state shows which fields have come and gone since. */
type Stored<S> = Snapshot<S> & { initialFields?: string[] }

/** The snapshots of one update. */
export class Folding<T, S> {
  private latest?: Snapshot<S>
  /** Why the latest snapshot does not match the state's type, if it does not. */
  private misfit?: string
  /** What the state that decide has got was folded from. */
  private folded: { start: S; events: History<T>['messages'] }
  /** Of the key in the stream of snapshots. */
  private version = 0
  /** The request that stores a new snapshot. */
  private fresh?: string

  constructor(
    private readonly client: Transport,
    private readonly snapshots: Snapshots<T, S>,
    private readonly key: string,
  ) {
    if (!((snapshots.every ?? 1) >= 1)) {
      throw new RangeError('every must be at least 1.')
    }
    if (!isPlainJson(snapshots.initial)) {
      throw new TypeError('The initial state of snapshots has to be plain JSON: no Date, Map or instance of a class.')
    }
    this.folded = { start: snapshots.initial, events: [] }
  }

  /** Returns the latest snapshot, unless its payload is something else, or is of another type of state. */
  async load(signal?: AbortSignal): Promise<Snapshot<S> | undefined> {
    const address = { path: { name: this.snapshots.stream }, query: { routingKey: this.key, backwards: true, limit: 1 } }
    const page = await this.client.send<Schemas['KeyPage']>('get', '/v1/streams/{name}/keys/-', address, {
      messages: true,
      signal,
    })
    this.version = page.version
    const [last] = page.messages.map((wire) => received<Stored<S>, typeof wire>(wire, this.client.options.bigints).payload)
    if (!Number.isInteger(last?.version) || last?.state === undefined) {
      return
    }
    this.latest = last
    this.misfit = compareFields(last, this.snapshots.initial)
    return this.misfit ? undefined : last
  }

  /** Throws if the fold refuses an event that decide has returned. */
  async foldNew(events: History<T>['messages'], decode?: Decode): Promise<void> {
    // decide may have changed its state, and with it the payloads that the fold has put there.
    const reopened = this.folded.events.map((event) => opened(copyOf(event), this.client.options.bigints))
    const earlier = decode ? await Promise.all(reopened.map(decode)) : reopened
    foldNew(this.snapshots.fold, this.stateAfter(earlier), events)
  }

  private stateAfter(events: History<T>['messages']): S {
    const { fold } = this.snapshots
    return events.reduce((state, event) => fold(state, event), structuredClone(this.folded.start))
  }

  /** Returns the state of a history. It encodes a new snapshot now, before decide can change the state. */
  fold(history: HistoryAfter<T, S>): S {
    const { snapshot, messages, version, basis } = history
    const { initial, every = 100 } = this.snapshots
    this.fresh = undefined // that of an earlier attempt may have data that has been erased since
    this.folded = { start: snapshot ? snapshot.state : initial, events: [...messages] }
    const state = this.stateAfter(messages)
    // A snapshot would hide what retention has removed from later updates. An erasure still shows, in its basis.
    if ((this.misfit || messages.length >= every) && !isTrimmed(history)) {
      try {
        if (!survives(state, parse(stringify(state, true), this.client.options.bigints))) {
          throw new TypeError('The state is not the same after encoding it as JSON.')
        }
        const initialFields = [...pathsIn(initial)].sort()
        const payload: Stored<S> = { version, state, basis, ...(initialFields.length > 0 && { initialFields }) }
        this.fresh = stringify({ messages: [{ routingKey: this.key, payload, expectedVersion: this.version }] }, true)
      } catch (error) {
        this.warn(error)
      }
    }
    return state
  }

  /** Stores the new snapshot, if there is one. A failure only makes the next update load more events. */
  async store(limit: TimeLimit): Promise<void> {
    const { fresh } = this
    if (fresh) {
      const input = { path: { name: this.snapshots.stream } }
      const post = (upload: Upload) => this.client.send('post', '/v1/channels/{name}/messages', input, upload)
      await limit.run(() => unlessStalled(fresh, post, limit.signal)).catch((error) => this.warn(error))
    }
  }

  /** Ends an update that has failed. If converting an ignored snapshot would help, the error says how to do that. */
  async fail(error: unknown, stream: string, allowErased: boolean, limit: TimeLimit): Promise<never> {
    const trimmed = error instanceof LeatError && error.code === 'history_trimmed'
    if (this.misfit && trimmed && (await this.wouldComplete(stream, allowErased, limit))) {
      const advice =
        `Its snapshot does not match the state's type (${this.misfit}). To convert the snapshot, load the last message of key ` +
        `${JSON.stringify(this.key)} in ${this.snapshots.stream}, change its "state" to the new type, keep the rest of its ` +
        'payload, and publish that to the same stream and key.'
      throw new LeatError(error.code, `${error.detail} ${advice}`)
    }
    if (this.misfit) {
      await this.store(limit) // or an entity that refuses everything would be replayed for ever
    }
    throw error
  }

  /** Whether the latest snapshot is valid, and covers all that the key's history lacks. */
  private wouldComplete(stream: string, allowErased: boolean, limit: TimeLimit): Promise<boolean> {
    const load = () => loadAfter(withSignal(this.client, limit.signal), stream, this.key, this.latest)
    return limit.run(load).then(
      (history) => !refusalOf(history, stream, this.key, allowErased),
      () => false,
    )
  }

  private warn(error: unknown): void {
    // After a conflict, a concurrent update has stored one, or an erasure has run.
    if (!(error instanceof LeatError && error.code === 'version_conflict')) {
      this.client.warn(`${this.snapshots.stream}: the snapshot was not stored:`, error)
    }
  }
}

/** Returns the state after events that are yet to be stored. */
export function foldNew<T, S>(fold: Snapshots<T, S>['fold'], start: S, events: History<T>['messages']): S {
  try {
    return events.reduce((state, event) => fold(state, event), start)
  } catch (cause) {
    throw cause instanceof Nack ? cause : new PayloadError(`fold: ${describe(cause).reason}`, { cause })
  }
}

/** A spread would lose the message's raw payload. */
function copyOf<M extends object>(message: M): M {
  return Object.defineProperties({}, Object.getOwnPropertyDescriptors(message)) as M
}

/** Names a field that the initial state has gained or lost since a snapshot, and the snapshot's state has not. */
function compareFields({ state, initialFields }: Stored<unknown>, initial: unknown): string | undefined {
  if (!Array.isArray(initialFields)) {
    return
  }
  const [then, now] = [new Set(initialFields), pathsIn(initial)]
  const gained = [...now].filter((path) => !then.has(path)).sort()
  const lost = initialFields.filter((path) => !now.has(path))
  if (gained.length + lost.length === 0) {
    return // the usual case, which needs no walk through the state
  }
  const fields = pathsIn(state)
  const lacking = gained.find((path) => !fields.has(path))
  const unknown = lost.find((path) => fields.has(path))
  return lacking ? `it lacks ${lacking}` : unknown && `${unknown} is unknown`
}

/** Returns a path for each field of a JSON value, such as state.items[].price. */
function pathsIn(value: unknown, path = 'state', paths = new Set<string>()): Set<string> {
  if (Array.isArray(value)) {
    for (const element of value) {
      pathsIn(element, `${path}[]`, paths)
    }
  } else if (typeof value === 'object' && value) {
    for (const [name, member] of Object.entries(value)) {
      if (member !== undefined) {
        pathsIn(member, `${path}.${name}`, paths.add(`${path}.${name}`))
      }
    }
  }
  return paths
}

function isPlainJson(value: unknown): boolean {
  if (Object(value) !== value) {
    return typeof value !== 'symbol'
  }
  const kind = Object.getPrototypeOf(value)?.constructor?.name
  return ['Object', 'Array'].includes(kind) && Object.values(value as object).every(isPlainJson)
}

/** Whether a copy has the same content and classes as a value. A missing property counts as undefined. */
function survives(value: unknown, copy: unknown): boolean {
  if (typeof value !== 'object' || !value || typeof copy !== 'object' || !copy) {
    return value === copy
  }
  const same = ([name, member]: [string, unknown]) => survives(member, (copy as Record<string, unknown>)[name])
  return value.constructor?.name === copy.constructor?.name && Object.entries(value).every(same)
}
