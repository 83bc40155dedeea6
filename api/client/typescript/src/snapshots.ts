// Snapshots that update loads and stores by itself.

import { LeatError } from './error.js'
import type { History, HistoryAfter, Snapshot } from './history.js'
import { parse, stringify } from './json.js'
import { received } from './payload.js'
import type { TimeLimit } from './time_limit.js'
import type { Transport } from './transport.js'
import type { Schemas } from './types.js'
import { type Upload, unlessStalled } from './upload.js'

/** How update derives the state of a key from its events, and where it keeps snapshots of that state. */
export interface Snapshots<T = unknown, S = unknown> {
  /** A versioned stream for the snapshots. Use a new one when the fold or the form of the state changes. */
  stream: string
  /** The state before the first event. States have to be plain JSON values: no Date, Map or instance of a class. */
  initial: S
  /** Returns the state after an event. It may change the state that it gets. */
  fold: (state: S, event: History<T>['messages'][number]) => S
  /** The number of events after which a new snapshot is stored. Default: 100. */
  every?: number
}

/** The snapshots of one update. */
export class Folding<T, S> {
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
    if (!survives(snapshots.initial, structuredClone(snapshots.initial))) {
      throw new TypeError('The initial state must not be an instance of a class.')
    }
  }

  /** Returns the latest snapshot, unless its payload is something else. */
  async load(signal?: AbortSignal): Promise<Snapshot<S> | undefined> {
    const address = { path: { name: this.snapshots.stream }, query: { routingKey: this.key, backwards: true, limit: 1 } }
    const page = await this.client.send<Schemas['KeyPage']>('get', '/v1/streams/{name}/keys/-', address, {
      messages: true,
      signal,
    })
    this.version = page.version
    const [last] = page.messages.map((wire) => received<Snapshot<S>, typeof wire>(wire, this.client.options.bigints).payload)
    return Number.isInteger(last?.version) && last?.state !== undefined ? last : undefined
  }

  /** Returns the state of a history. It encodes a new snapshot now, before decide can change the state. */
  fold({ snapshot, messages, gaps = [], version, basis }: HistoryAfter<T, S>): S {
    const { initial, fold, every = 100 } = this.snapshots
    this.fresh = undefined // that of an earlier attempt may have data that has been erased since
    const state = messages.reduce((state, event) => fold(state, event), structuredClone(snapshot ? snapshot.state : initial))
    // A snapshot of a trimmed history would hide the gap from later updates.
    if (messages.length >= every && gaps.every(({ cause }) => cause !== 'retention')) {
      try {
        if (!survives(state, parse(stringify(state), this.client.options.bigints))) {
          throw new TypeError('The state is not the same after encoding it as JSON.')
        }
        const payload = { version, state, basis }
        this.fresh = stringify({ messages: [{ routingKey: this.key, payload, expectedVersion: this.version }] })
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

  private warn(error: unknown): void {
    // After a conflict, a concurrent update has stored one.
    if (!(error instanceof LeatError && error.code === 'version_conflict')) {
      this.client.warn(`${this.snapshots.stream}: the snapshot was not stored:`, error)
    }
  }
}

/** Whether a copy has the same content and classes as a value. A missing property counts as undefined. */
function survives(value: unknown, copy: unknown): boolean {
  if (typeof value !== 'object' || !value || typeof copy !== 'object' || !copy) {
    return value === copy
  }
  const same = ([name, member]: [string, unknown]) => survives(member, (copy as Record<string, unknown>)[name])
  return value.constructor?.name === copy.constructor?.name && Object.entries(value).every(same)
}
