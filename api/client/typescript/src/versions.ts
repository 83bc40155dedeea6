import { type CauseOptions, causesOf, withLog } from './causes.js'
import { milliseconds } from './duration.js'
import { LeatError } from './error.js'
import { checkKey, EventData, type History, type HistoryAfter, loadAfter, loadFrom, type Snapshot } from './history.js'
import { stringify } from './json.js'
import { pauses, sleep } from './pauses.js'
import { type ContentOptions, encode } from './payload.js'
import { randomId, responseTimeout, retryFor } from './publisher.js'
import { Folding, type Snapshots } from './snapshots.js'
import { Transport } from './transport.js'
import type { Published, Schemas } from './types.js'

export interface LoadOptions<S = unknown> {
  /** The version of the first message to load. Default: 1. */
  fromVersion?: number
  /**
   * Loads only the messages that follow it. It is ignored if it is ahead of the key, or if an erasure, a restore or the
   * deletion of the stream has outdated it, so start from the snapshot of the history.
   */
  snapshot?: Snapshot<S>
}

export interface AppendOptions extends ContentOptions, CauseOptions {
  /** The version that the key must have; 0 for a new key. */
  expectedVersion: number
  /** Versions of other keys that must be unchanged. */
  expectedVersions?: Record<string, number>
  /**
   * Names the call, so that it can be repeated after an uncertain error. Default: a new id. Without one ('') appending is faster,
   * but a lost response is an error.
   */
  dedupId?: string
}

export interface UpdateOptions<S = unknown> extends Pick<LoadOptions<S>, 'snapshot'>, CauseOptions {
  /** Decides also if retention has removed messages. Otherwise that throws history_trimmed. */
  allowTrimmed?: boolean
  /**
   * Names the command, so that it is stored once within the dedupWindow of the stream. Repeating it returns the first result,
   * marked as duplicate, without calling decide.
   */
  dedupId?: string
}

type Decide<T, S> = (history: HistoryAfter<T, S>) => (T | EventData<T>)[] | Promise<(T | EventData<T>)[]>
type DecideOnState<T, S> = (history: HistoryAfter<T, S> & { state: S }) => ReturnType<Decide<T, S>>

/**
 * Makes an idempotent call. Once its outcome is unknown, it repeats the call until that succeeds or fails for good.
 *
 * @param lost gets the errors of the attempts with an unknown outcome.
 */
export async function retryUntilKnown<T>(call: () => Promise<T>, lost: LeatError[] = [], signal?: AbortSignal): Promise<T> {
  const until = performance.now() + retryFor
  for (const pause = pauses(); ; ) {
    try {
      return await call()
    } catch (error) {
      if (error instanceof LeatError && error.uncertain) {
        lost.push(error)
      }
      if (signal?.aborted || !(error instanceof LeatError && error.retryable && lost.length > 0 && performance.now() < until)) {
        throw error
      }
      await sleep(Math.max(pause(), error.retryAfter), signal)
    }
  }
}

/** Versioned streams, transactions and read models. */
export class EventStore extends Transport {
  /** Returns the messages of a key that a versioned stream keeps, and the gaps among them. */
  load<T = unknown>(stream: string, key: string): Promise<History<T>>
  /** Does the same from a version or a snapshot on. */
  load<T = unknown, S = unknown>(stream: string, key: string, options: LoadOptions<S>): Promise<HistoryAfter<T, S>>
  async load<T, S>(stream: string, key: string, options: LoadOptions<S> = {}): Promise<HistoryAfter<T, S>> {
    const { fromVersion = 1, snapshot } = options
    if (snapshot && fromVersion !== 1) {
      throw new TypeError('fromVersion and snapshot cannot be given together.')
    }
    return fromVersion === 1 ? loadAfter(this, stream, key, snapshot) : loadFrom(this, stream, key, fromVersion)
  }

  /**
   * Stores payloads under a key, all or none. Throws version_conflict if the key has moved on.
   *
   * If the response is lost, it repeats the request for up to a minute. Only after an error that is uncertain is it unknown
   * whether the payloads were stored.
   *
   * @param payloads an EventData adds its own headers. Without any, the call only checks the versions.
   */
  async append(stream: string, key: string, payloads: readonly unknown[], options: AppendOptions): Promise<Published[]> {
    const { expectedVersion, expectedVersions, dedupId = randomId() } = options
    checkKey(key)
    if (!Number.isInteger(expectedVersion)) {
      throw new TypeError('expectedVersion must be an integer') // JSON turns NaN into null, which disables the check
    }
    const causedBy = causesOf(this, options.causedBy)
    const contents = await Promise.all(
      payloads.map(async (given) => {
        const { payload, options: own } = given instanceof EventData ? given : new EventData(given)
        const headers = (options.headers || own.headers) && { ...options.headers, ...own.headers }
        return encode(payload, { contentType: own.contentType || options.contentType, headers: withLog(causedBy, headers) })
      }),
    )
    const messages = contents.map((content, n) => ({
      ...content,
      causedBy,
      routingKey: key,
      expectedVersion: expectedVersion + n,
      dedupId: dedupId ? `${dedupId}/${n}` : undefined,
    }))
    const checked = messages.length > 0 ? expectedVersions : { ...expectedVersions, [key]: expectedVersion }
    const body = stringify({ messages, expectedVersions: checked })
    const send = () => {
      const sending = { body, signal: AbortSignal.timeout(responseTimeout) }
      return this.send<Schemas['PublishResult']>('post', '/v1/channels/{name}/messages', { path: { name: stream } }, sending)
    }
    const lost: LeatError[] = []
    const began = performance.now()
    try {
      return (await (dedupId ? retryUntilKnown(send, lost) : send())).messages
    } catch (error) {
      const { code, retryable } = error as LeatError
      const settled = code === 'dedup_conflict' || messages.length === 0
      if (!lost[0] || settled || (code === 'version_conflict' && (await this.remembers(stream, began)))) {
        throw error
      }
      throw new LeatError(lost[0].code, lost[0].detail, { ...lost[0], retryable: retryable && !!options.dedupId, cause: error })
    }
  }

  /** Whether a stream still knows dedup ids of that time. If not, a retry conflicts with its original. */
  private remembers(stream: string, since: number): Promise<boolean> {
    return retryUntilKnown(() => this.call('get', '/v1/channels/{name}', { path: { name: stream } })).then(
      ({ policy }) => performance.now() - since < milliseconds(policy?.dedupWindow ?? ''),
      () => false,
    )
  }

  /**
   * Loads a key and appends the payloads that decide returns. It starts over after a conflict, so decide must have no side
   * effects. Calling it again is safe after any error that is retryable.
   */
  update<T = unknown>(stream: string, key: string, decide: (history: History<T>) => T[] | Promise<T[]>): Promise<Published[]>
  /**
   * Does the same, and gives decide the state of the key. It folds only the events after the latest snapshot, and stores new
   * snapshots. If it cannot, it warns, and the update still succeeds.
   */
  update<T = unknown, S = unknown>(
    stream: string,
    key: string,
    decide: DecideOnState<T, S>,
    options: Omit<UpdateOptions<S>, 'snapshot'> & { snapshots: Snapshots<T, S> },
  ): Promise<Published[]>
  /** Does the same with options, or with events that have their own headers. */
  update<T = unknown, S = unknown>(
    stream: string,
    key: string,
    decide: Decide<T, S>,
    options?: UpdateOptions<S>,
  ): Promise<Published[]>
  async update<T, S>(
    stream: string,
    key: string,
    decide: DecideOnState<T, S>,
    { snapshots, ...options }: UpdateOptions<S> & { snapshots?: Snapshots<T, S> } = {},
  ): Promise<Published[]> {
    if (!snapshots) {
      return this.decideAndAppend(stream, key, decide as Decide<T, S>, options)
    }
    if (options.snapshot || snapshots.stream === stream) {
      throw new TypeError('snapshots needs a stream of its own, and cannot be given together with snapshot.')
    }
    checkKey(key)
    const folding = new Folding(this, snapshots, key)
    const snapshot = await retryUntilKnown(() => folding.load())
    const withState: Decide<T, S> = (history) => decide({ ...history, state: folding.fold(history) })
    const stored = await this.decideAndAppend(stream, key, withState, { ...options, snapshot })
    await folding.store()
    return stored
  }

  /** @internal */
  private async decideAndAppend<T, S>(
    stream: string,
    key: string,
    decide: Decide<T, S>,
    { snapshot, allowTrimmed, dedupId, causedBy }: UpdateOptions<S>,
  ): Promise<Published[]> {
    const pause = pauses()
    for (let conflict: LeatError | undefined; ; ) {
      const history = await retryUntilKnown(() => loadAfter<T, S>(this, stream, key, snapshot, dedupId))
      if (history.appended) {
        return history.appended
      }
      if (conflict) {
        throw conflict
      }
      if (!allowTrimmed && history.gaps?.some(({ cause }) => cause === 'retention')) {
        throw new LeatError('history_trimmed', `Retention has removed a part of the history of ${key} in ${stream}.`)
      }
      const payloads = await decide(history)
      const expectedVersion = history.version
      try {
        return payloads.length === 0 ? [] : await this.append(stream, key, payloads, { expectedVersion, dedupId, causedBy })
      } catch (error) {
        if (error instanceof LeatError && error.uncertain && !dedupId) {
          throw Object.assign(error, { retryable: false }) // a retry could apply the update twice
        }
        if (error instanceof LeatError && error.code === 'dedup_conflict' && dedupId) {
          conflict = error // a concurrent call may have stored this command, so look it up once more
          continue
        }
        // Retry only version conflicts, except two kinds that would repeat forever. In one, the version is unchanged,
        // which happens if only some of the payloads were duplicates. In the other, the conflict is on a different
        // routing key than was loaded, which happens if the key is an object whose JSON differs from its string form.
        const current = error instanceof LeatError && error.problem?.current
        if (!current || current.version === expectedVersion || current.routingKey !== String(key)) {
          throw error
        }
      }
      await sleep(pause() / 50) // a short backoff, since conflicts clear much sooner than outages
    }
  }

  /** Publishes, acks and commits points atomically. With an ack or a commit, the call is idempotent. */
  transact(transaction: Schemas['Transaction']): Promise<Schemas['TransactionResult']> {
    const causedBy = transaction.noAutoCause ? undefined : causesOf(this)
    const caused = (m: Schemas['Message']) => ({
      ...m,
      causedBy: m.causedBy ?? causedBy,
      headers: withLog(m.causedBy ?? causedBy, m.headers as object | undefined),
    })
    const publish = transaction.publish?.map((part) => (causedBy ? { ...part, messages: part.messages?.map(caused) } : part))
    return this.call('post', '/v1/transactions', { body: { ...transaction, publish } })
  }

  /**
   * Commits a message of a subscription without autoCommit, and all earlier ones of its partition. Repeating this, or
   * committing an earlier message, changes nothing. Neither does a message that was delivered before a reset of the point.
   * Throws point_taken if another reader has taken over.
   */
  async commit(
    stream: string,
    point: string,
    message: { offset: number; epoch: number; lease?: string; generation?: number; reader?: string; log?: string },
  ): Promise<void> {
    const { offset, epoch, lease, generation, reader, log } = message
    try {
      await this.advance(stream, point, { offset, epoch, lease, generation, reader, log })
    } catch (error) {
      if (!(error instanceof LeatError && error.code === 'point_moved')) {
        throw error
      }
    }
  }

  /**
   * Reports a failed attempt at a message of a subscription, whose earlier messages are processed. The failure policy of the
   * point decides the outcome. It is also parked if the point has passed the message already, as after a report whose response
   * was lost. Throws point_moved if the point was reset since the delivery, and point_taken if another member has the partition.
   *
   * If the response is lost, it repeats the report for up to a minute or until the signal aborts, and the attempt counts once.
   */
  async reportFailure(
    stream: string,
    point: string,
    message: { offset: number; epoch: number; lease?: string; generation?: number; reader?: string; log?: string },
    reason: string,
    signal?: AbortSignal,
  ): Promise<Schemas['PointOutcome']> {
    const reportId = 1 + Math.floor(Math.random() * 2 ** 31)
    try {
      return await retryUntilKnown(() => this.sendFailure(stream, point, message, { reason, reportId }, signal), [], signal)
    } catch (error) {
      if (error instanceof LeatError && error.code === 'unknown_field') {
        return this.sendFailure(stream, point, message, { reason }, signal) // no retries: an older broker would count each as a failure
      }
      throw error
    }
  }

  /** @internal */
  private async sendFailure(
    stream: string,
    point: string,
    message: Parameters<EventStore['reportFailure']>[2],
    report: { reason: string; reportId?: number },
    signal?: AbortSignal,
  ): Promise<Schemas['PointOutcome']> {
    const { offset, epoch, lease, generation, reader, log } = message
    if (offset > 0) {
      // Commit earlier messages first: a point accepts a failure only for its next message.
      await this.advance(stream, point, { offset: offset - 1, epoch, lease, generation, reader, log }, signal)
    }
    try {
      const body = { offset, ...report, lease, generation, reader }
      return await this.call(
        'post',
        '/v1/streams/{name}/points/{point}/fail',
        { path: { name: stream, point }, body },
        { signal },
      )
    } catch (error) {
      if (error instanceof LeatError && error.code === 'point_moved' && (error.problem?.resume?.offset ?? 0) > offset) {
        return { outcome: 'parked' }
      }
      throw error
    }
  }

  /** @internal Commits, and resolves to false if the point is further already. */
  async advance(
    stream: string,
    point: string,
    { log, ...body }: Schemas['PointCommit'] & { log?: string },
    signal?: AbortSignal,
  ): Promise<boolean> {
    try {
      const sending = { body: stringify(body), signal, ...(log && { headers: { 'Leat-Log': log } }) } // another log refuses it
      await this.send('post', '/v1/streams/{name}/points/{point}/commit', { path: { name: stream, point } }, sending)
      return true
    } catch (error) {
      if (error instanceof LeatError && error.code === 'commit_behind') {
        return false
      }
      throw error
    }
  }

  /**
   * Resolves when a point has passed an offset. The outcome of the result says whether that message was committed, parked or
   * skipped. Throws busy after wait, which is at most 30s.
   */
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
