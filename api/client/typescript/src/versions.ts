import { LeatError } from './error.js'
import { pauses, sleep } from './pauses.js'
import { type ContentOptions, encode, type Received, received } from './payload.js'
import { Transport } from './transport.js'
import type { Published, Schemas } from './types.js'

/** The messages of a routing key in a versioned stream. */
export interface History<T = unknown> {
  /** The version of the key; 0 if it is new. */
  version: number
  /** The version of the first message; above 1 if retention has removed some. */
  first: number
  messages: Received<Schemas['StreamMessage'], T>[]
}

export interface AppendOptions extends ContentOptions {
  /** The version that the key must have; 0 for a new key. */
  expectedVersion: number
  /** Versions of other keys that must be unchanged. */
  expectedVersions?: Record<string, number>
  /** Names the call, so that it can be repeated after an uncertain error. */
  dedupId?: string
}

/** Versioned streams, transactions and read models. */
export class EventStore extends Transport {
  /** Returns all messages of a key that a versioned stream keeps. */
  async load<T = unknown>(stream: string, key: string): Promise<History<T>> {
    const messages: History<T>['messages'] = []
    const query = { routingKey: key, limit: 1000, from: 0 }
    for (;;) {
      const address = { path: { name: stream }, query }
      const page = await this.send<Schemas['KeyPage']>('get', '/v1/streams/{name}/keys/-', address, { messages: true })
      if (page.first > query.from) {
        messages.length = 0 // retention has overtaken the earlier pages
      }
      messages.push(...page.messages.map((wire) => received<T, Schemas['StreamMessage']>(wire, this.options.bigints)))
      if (page.next === undefined) {
        return { version: page.version, first: page.version - messages.length + 1, messages }
      }
      query.from = page.next
    }
  }

  /** Stores payloads under a key, all or none. Throws version_conflict if the key has moved on. */
  async append(stream: string, key: string, payloads: readonly unknown[], options: AppendOptions): Promise<Published[]> {
    const { expectedVersion, expectedVersions, dedupId } = options
    if (!Number.isInteger(expectedVersion)) {
      throw new TypeError('expectedVersion must be an integer') // NaN would become null, which checks nothing
    }
    const contents = await Promise.all(payloads.map(async (payload) => encode(payload, options)))
    const messages = contents.map((content, n) => ({
      ...content,
      routingKey: key,
      expectedVersion: expectedVersion + n,
      dedupId: dedupId ? `${dedupId}/${n}` : undefined,
    }))
    const body = { messages, expectedVersions }
    return (await this.call('post', '/v1/channels/{name}/messages', { path: { name: stream }, body })).messages
  }

  /** Loads a key and appends the payloads that decide returns. It starts over after a conflict, so decide must have no side effects. */
  async update<T = unknown>(
    stream: string,
    key: string,
    decide: (history: History<T>) => T[] | Promise<T[]>,
  ): Promise<Published[]> {
    const pause = pauses()
    for (;;) {
      const history = await this.load<T>(stream, key)
      const payloads = await decide(history)
      try {
        return payloads.length === 0 ? [] : await this.append(stream, key, payloads, { expectedVersion: history.version })
      } catch (error) {
        if (!(error instanceof LeatError && error.code === 'version_conflict')) {
          throw error
        }
      }
      await sleep(pause() / 50) // a conflict is over much sooner than an outage
    }
  }

  /** Publishes, acks and commits points atomically. With an ack or a commit, the call is idempotent. */
  transact(transaction: Schemas['Transaction']): Promise<Schemas['TransactionResult']> {
    return this.call('post', '/v1/transactions', { body: transaction })
  }

  /**
   * Commits a message of a subscription without autoCommit, and all earlier ones of its partition. Repeating this, or
   * committing an earlier message, changes nothing.
   */
  async commit(stream: string, point: string, message: { offset: number; epoch: number; lease?: string }): Promise<void> {
    const { offset, epoch, lease } = message
    await this.advance(stream, point, { offset, epoch, lease })
  }

  /** @internal Commits, and resolves to false if the point is further already. */
  async advance(stream: string, point: string, body: Schemas['PointCommit']): Promise<boolean> {
    try {
      await this.call('post', '/v1/streams/{name}/points/{point}/commit', { path: { name: stream, point }, body })
      return true
    } catch (error) {
      if (error instanceof LeatError && error.code === 'commit_behind') {
        return false
      }
      throw error
    }
  }

  /** Resolves when a point has committed an offset. Throws busy after wait, which is at most 30s. */
  waitForPoint(stream: string, point: string, offset: number, wait = '5s'): Promise<Schemas['Point']> {
    return this.call('get', '/v1/streams/{name}/points/{point}', {
      path: { name: stream, point },
      query: { minOffset: offset, wait },
    })
  }

  /** Reports a failed attempt at the next message of a point, whose failure policy decides the outcome. */
  async failPoint(stream: string, point: string, offset: number, reason: string): Promise<Schemas['PointOutcome']['outcome']> {
    const input = { path: { name: stream, point }, body: { offset, reason } }
    return (await this.call('post', '/v1/streams/{name}/points/{point}/fail', input)).outcome
  }
}
