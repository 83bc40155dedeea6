import { type CauseOptions, causesOf, withLog } from './causes.js'
import { isolated, requireClone } from './clone.js'
import { type Decode, type DecodeOptions, type Decoder, decoding, PayloadError } from './decode.js'
import { milliseconds } from './duration.js'
import { Caching, type EntityCache, eventsIn, provisionalResults } from './entities.js'
import { LeatError } from './error.js'
import { Nack } from './failure.js'
import {
  checkKey,
  EventData,
  type History,
  type HistoryAfter,
  type Loaded,
  loadAfter,
  loadFrom,
  refusalOf,
  type Snapshot,
} from './history.js'
import { stringify } from './json.js'
import { KeyTurns } from './key_turns.js'
import { pauses, sleep } from './pauses.js'
import { type ContentOptions, messageJson } from './payload.js'
import { generatedPrefix, randomId, retryFor } from './publisher.js'
import { Folding, type Snapshots } from './snapshots.js'
import { TimeLimit, type TimeLimitOptions } from './time_limit.js'
import { withTrace } from './tracing.js'
import { Transport, withSignal } from './transport.js'
import type { Published, Schemas } from './types.js'
import { unlessStalled } from './upload.js'

export interface LoadOptions<S = unknown> extends TimeLimitOptions {
  /** The version of the first message to load. Default: 1. */
  fromVersion?: number
  /**
   * Loads only the messages that follow it. It is ignored if it is ahead of the key, or if an erasure, a restore or the
   * deletion of the stream has outdated it, so start from the snapshot of the history.
   */
  snapshot?: Snapshot<S>
}

export interface AppendOptions extends ContentOptions, CauseOptions, TimeLimitOptions {
  /** The version that the key must have; 0 for a new key. */
  expectedVersion: number
  /**
   * The basis of the history with that version. Payloads are then also refused if an erasure or a restore has changed that
   * history.
   */
  expectedBasis?: string
  /** Versions of other keys that must be unchanged. */
  expectedVersions?: Record<string, number>
  /**
   * Names the call, so that it can be repeated after an uncertain error. Default: a new id. Without one ('') appending is faster,
   * but a lost response is an error.
   */
  dedupId?: string
}

export interface UpdateOptions<S = unknown> extends Pick<LoadOptions<S>, 'snapshot'>, CauseOptions, TimeLimitOptions {
  /**
   * Returns a copy of the state in snapshot that shares nothing that decide changes, as structuredClone does for plain data. It is
   * required unless the state is a primitive, such as a number or a string.
   */
  clone?(state: S): S
  /**
   * Decides also if some of the key's events were erased. Otherwise that throws history_trimmed, as it still does if retention has
   * removed events that no snapshot covers.
   */
  allowErased?: boolean
  /** Decides on whatever retention and erasures have left of the history. */
  allowTrimmed?: boolean
  /**
   * Names the command, so that it is stored once while the stream keeps its events. Repeating it returns the first result,
   * marked as duplicate, without calling decide, except on a cached state.
   */
  dedupId?: string
}

type Decide<T, S> = (history: HistoryAfter<T, S>) => (T | EventData<T>)[] | Promise<(T | EventData<T>)[]>
type DecideOnState<T, S> = (history: HistoryAfter<T, S> & { state: S }) => ReturnType<Decide<T, S>>
/** Appends the payloads of a decision, with the version and the basis that it rests on. */
type Append = (version: number, basis: string | undefined, payloads: readonly unknown[]) => Promise<Published[]>

/**
 * Makes an idempotent call. Once its outcome is unknown, it repeats the call until that succeeds or fails for good.
 *
 * @param lost gets the errors of the attempts with an unknown outcome.
 */
export async function retryUntilKnown<T>(call: () => Promise<T>, lost: LeatError[] = [], signal?: AbortSignal): Promise<T> {
  const until = performance.now() + retryFor
  for (const pause = pauses(); ;) {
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
  /** @internal */
  private readonly keyTurns = new KeyTurns()

  /** Returns the messages of a key that a versioned stream keeps, and the gaps among them. */
  load<T = unknown>(stream: string, key: string): Promise<History<T>>
  /**
   * Does the same from a version or a snapshot on, or with a decoder. A payload that it refuses throws a PayloadError, which names
   * the event's key and version.
   */
  load<T = unknown, S = unknown>(
    stream: string,
    key: string,
    options: LoadOptions<S> & DecodeOptions<T>,
  ): Promise<HistoryAfter<T, S>>
  async load<T, S>(stream: string, key: string, options: LoadOptions<S> & DecodeOptions<T> = {}): Promise<HistoryAfter<T, S>> {
    const decoded = decodingHistory(options.decode)
    const { fromVersion = 1, snapshot } = options
    if (snapshot && fromVersion !== 1) {
      throw new TypeError('fromVersion and snapshot cannot be given together.')
    }
    const limit = new TimeLimit(options)
    const sender = withSignal(this, limit.signal)
    const load = () =>
      fromVersion === 1 ? loadAfter<T, S>(sender, stream, key, snapshot) : loadFrom<T, S>(sender, stream, key, fromVersion)
    return decoded(await limit.run(load))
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
    if (options.expectedBasis && payloads.length === 0) {
      throw new TypeError('expectedBasis needs a payload.')
    }
    const { dedupId } = options
    const stores = payloads.length > 0
    const limit = new TimeLimit(options, Boolean(dedupId))
    return limit.run(async () => this.sendAppend(stream, await this.appendBody(key, payloads, options), dedupId, stores, limit))
  }

  /** @internal */
  private async appendBody(key: string, payloads: readonly unknown[], options: AppendOptions): Promise<string> {
    const { expectedVersion, expectedBasis, expectedVersions, dedupId = generatedPrefix + randomId() } = options
    checkKey(key)
    if (!Number.isInteger(expectedVersion)) {
      throw new TypeError('expectedVersion must be an integer') // JSON turns NaN into null, which disables the check
    }
    const causedBy = causesOf(this, options.causedBy)
    // Encode everything before the first await, after which the caller may change its objects.
    const checked = stringify(payloads.length > 0 ? expectedVersions : { ...expectedVersions, [key]: expectedVersion })
    const messages = payloads.map(async (given, n) => {
      const { payload, options: own } = given instanceof EventData ? given : new EventData(given)
      const headers = withTrace((options.headers || own.headers) && { ...options.headers, ...own.headers })
      const content = { contentType: own.contentType || options.contentType, headers: withLog(causedBy, headers) }
      return messageJson(payload, content, {
        causedBy,
        routingKey: key,
        expectedVersion: expectedVersion + n,
        expectedBasis: (n === 0 && expectedBasis) || undefined,
        dedupId: dedupId ? `${dedupId}/${n}` : undefined,
      })
    })
    const versions = checked ? `,"expectedVersions":${checked}` : ''
    return `{"messages":[${await Promise.all(messages)}]${versions}}`
  }

  /** @internal Without a dedupId, the body has a random one. */
  private async sendAppend(
    stream: string,
    body: string,
    dedupId: string | undefined,
    stores: boolean,
    limit: TimeLimit,
  ): Promise<Published[]> {
    const input = { path: { name: stream } }
    const post = () =>
      unlessStalled(
        body,
        (upload) => this.send<Schemas['PublishResult']>('post', '/v1/channels/{name}/messages', input, upload),
        limit.signal,
      )
    const send = stores ? () => limit.write(post) : post
    const lost: LeatError[] = []
    const began = performance.now()
    try {
      return (await (dedupId || dedupId === undefined ? retryUntilKnown(send, lost, limit.signal) : send())).messages
    } catch (error) {
      const { code, retryable } = error as LeatError
      const settled = code === 'dedup_conflict' || !stores
      if (!lost[0] || settled || (code === 'version_conflict' && (await this.remembers(stream, began, limit.signal)))) {
        if (code === 'version_conflict') {
          limit.mayBeStored = false
        }
        throw error
      }
      throw new LeatError(lost[0].code, lost[0].detail, { ...lost[0], retryable: retryable && !!dedupId, cause: error })
    }
  }

  /** Whether a stream still knows dedup ids of that time. If not, a retry conflicts with its original. */
  private remembers(stream: string, since: number, signal?: AbortSignal): Promise<boolean> {
    return retryUntilKnown(
      () => this.call('get', '/v1/channels/{name}', { path: { name: stream } }, { signal }),
      [],
      signal,
    ).then(
      ({ policy }) => performance.now() - since < milliseconds(policy?.dedupWindow ?? ''),
      () => false,
    )
  }

  /**
   * Loads a key and appends the payloads that decide returns. It starts over if another append, an erasure or a restore has
   * changed the key meanwhile, so decide must have no side effects. Calling it again is safe after any error that is retryable.
   * The updates of one key in one client take turns, so that they do not conflict with each other.
   */
  update<T = unknown>(stream: string, key: string, decide: (history: History<T>) => T[] | Promise<T[]>): Promise<Published[]>
  /**
   * Does the same, and gives decide the state of the key. It folds only the events after the latest snapshot, and stores new
   * snapshots. If it cannot, it warns, and the update still succeeds. If the fold refuses a new event, update stores nothing, and
   * throws a PayloadError.
   */
  update<T = unknown, S = unknown>(
    stream: string,
    key: string,
    decide: DecideOnState<T, S>,
    options: Omit<UpdateOptions<S>, 'snapshot'> & DecodeOptions<T> & { snapshots: Snapshots<T, S> },
  ): Promise<Published[]>
  /**
   * Gives decide the state of the key, and no messages. If the cache has that state, the update appends without loading. It loads
   * after all if decide throws, returns nothing, or is outdated.
   */
  update<T = unknown, S = unknown>(
    stream: string,
    key: string,
    decide: DecideOnState<T, S>,
    options: Omit<UpdateOptions<S>, 'snapshot'> & DecodeOptions<T> & { cache: EntityCache<T, S> },
  ): Promise<Published[]>
  /** Does the same with options, or with events that have their own headers. Each call of decide gets a clone of a snapshot. */
  update<T = unknown, S = unknown>(
    stream: string,
    key: string,
    decide: Decide<T, S>,
    options?: UpdateOptions<S> & DecodeOptions<T>,
  ): Promise<Published[]>
  async update<T, S>(
    stream: string,
    key: string,
    decide: DecideOnState<T, S>,
    given: UpdateOptions<S> & DecodeOptions<T> & { snapshots?: Snapshots<T, S>; cache?: EntityCache<T, S> } = {},
  ): Promise<Published[]> {
    const { cache, snapshots = cache?.options.snapshots, dedupId, allowTrimmed } = given
    const allowErased = Boolean(given.allowErased || allowTrimmed)
    const causedBy = given.causedBy && (causesOf(this, given.causedBy) ?? []) // a copy, since it is used after the load
    if (cache && (given.snapshot || given.snapshots)) {
      throw new TypeError('cache cannot be given together with snapshot or snapshots. Give the cache its snapshots.')
    }
    if (snapshots && (given.snapshot || snapshots.stream === stream)) {
      throw new TypeError('snapshots needs a stream of its own, and cannot be given together with snapshot.')
    }
    if (given.clone && (cache || snapshots)) {
      throw new TypeError('clone is for a snapshot that you keep yourself. An EntityCache takes its own.')
    }
    requireClone(given.snapshot?.state, given.clone, 'update')
    checkKey(key)
    const limit = new TimeLimit(given, Boolean(dedupId))
    const { signal } = limit
    const decoded = decodingHistory(given.decode)
    const decode = decoding(given.decode)
    const folding = snapshots && new Folding(this, snapshots, key)
    const sender = withSignal(this, signal)
    const turn = this.keyTurns.of(stream, key)
    let caching: Caching<T, S> | undefined
    let start = folding ? undefined : { snapshot: given.snapshot } // where loads start, once the snapshot has been read
    const load = async () => {
      await turn.wait()
      const caughtUp = await caching?.catchUp(sender, dedupId)
      if (caughtUp) {
        return caughtUp
      }
      start ??= { snapshot: await folding?.load(signal) }
      return loadAfter<T, S>(sender, stream, key, start.snapshot, dedupId)
    }
    const withState = (history: HistoryAfter<T, S>) =>
      (folding ? { ...history, state: folding.fold(history) } : history) as typeof history & { state: S }
    const decideOn = async (loaded: HistoryAfter<T, S>) => {
      const refusal = !allowTrimmed && refusalOf(loaded, stream, key, allowErased)
      if (refusal) {
        throw refusal
      }
      if (caching?.resuming) {
        return decide(caching.resume(await decoded(loaded)))
      }
      const history = withState(await decoded(loaded))
      if (caching) {
        return decide(caching.load(history))
      }
      return decide(folding || !history.snapshot ? history : { ...history, snapshot: isolated(history.snapshot, given.clone) })
    }
    const append: Append = async (expectedVersion, expectedBasis, payloads) => {
      const body = await this.appendBody(key, payloads, { expectedVersion, expectedBasis, dedupId, causedBy })
      if (decode || caching || folding) {
        const events = eventsIn<T>(body, this.options.bigints, provisionalResults(expectedVersion, payloads.length))
        await checkEvents(events, decode, caching ?? folding)
      }
      const stored = await this.sendAppend(stream, body, dedupId, true, limit).catch((error) => {
        // Without a dedupId, a retry could apply the update twice.
        throw error instanceof LeatError && error.uncertain && !dedupId ? Object.assign(error, { retryable: false }) : error
      })
      caching?.appended(stored, body)
      return stored
    }
    const decideAndAppend = async () => {
      await turn.wait()
      signal?.throwIfAborted()
      caching = cache && new Caching(this, cache, stream, key)
      const remembered = caching?.remembered(allowErased)
      const stored = remembered ? await tryRemembered(remembered, () => decideOn(remembered), append) : []
      // The first call with this dedupId may have stored more events.
      if (stored[0] && !(dedupId && stored[0].duplicate)) {
        return stored
      }
      return this.loadAndAppend(key, load, decideOn, append, { dedupId, signal })
    }
    try {
      const stored = await limit
        .run(() => decideAndAppend().finally(() => caching?.close()))
        .catch((error) => (folding ? folding.fail(error, stream, allowErased, limit) : Promise.reject(error)))
      await folding?.store(limit)
      return stored
    } finally {
      turn.leave()
    }
  }

  /** @internal */
  private async loadAndAppend<T, S>(
    key: string,
    load: () => Promise<Loaded<T, S>>,
    decide: Decide<T, S>,
    append: Append,
    { dedupId, signal }: UpdateOptions<S>,
  ): Promise<Published[]> {
    const pause = pauses()
    for (let conflict: LeatError | undefined; ;) {
      const history = await retryUntilKnown(load, [], signal)
      if (history.appended) {
        return history.appended
      }
      if (conflict) {
        throw conflict
      }
      const { version, basis } = history
      const payloads = await decide(history)
      if (payloads.length === 0) {
        return []
      }
      try {
        return await append(version, basis, payloads)
      } catch (error) {
        if (error instanceof LeatError && error.code === 'dedup_conflict' && dedupId) {
          conflict = error // a concurrent call may have stored this command, so look it up once more
          continue
        }
        // Retry only version conflicts, except two kinds that would repeat forever. In one, the history is unchanged,
        // which happens if only some of the payloads were duplicates. In the other, the conflict is on a different
        // routing key than was loaded, which happens if the key is an object whose JSON differs from its string form.
        const current = error instanceof LeatError && error.problem?.current
        if (!current || (current.version === version && error.field !== 'expectedBasis') || current.routingKey !== String(key)) {
          throw error
        }
      }
      await sleep(pause() / 50) // a short backoff, since conflicts clear much sooner than outages
    }
  }

  /** Publishes, acks and commits points atomically. With an ack or a commit, the call is idempotent. */
  transact(transaction: Schemas['Transaction'], options: TimeLimitOptions = {}): Promise<Schemas['TransactionResult']> {
    const limit = new TimeLimit(options, Boolean(transaction.ack?.length || transaction.commit?.length))
    const causedBy = transaction.noAutoCause ? undefined : causesOf(this)
    const caused = (m: Schemas['Message']) => ({
      ...m,
      causedBy: m.causedBy ?? causedBy,
      headers: withLog(m.causedBy ?? causedBy, m.headers as object | undefined),
    })
    const traced = (m: Schemas['Message']) => ({ ...m, headers: withTrace(m.headers as object | undefined) })
    const publish = transaction.publish?.map((part) => ({
      ...part,
      messages: part.messages?.map((m) => traced(causedBy ? caused(m) : m)),
    }))
    const post = () => this.call('post', '/v1/transactions', { body: { ...transaction, publish } }, { signal: limit.signal })
    return limit.run(() => limit.write(post))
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
   * If the point parks the message and holds its key, it throws point_moved too, with the subcode parked. Then handle no further
   * message of the same generation: those that are not held come again.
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
    return this.failureReport(stream, point, message, reason, signal)()
  }

  /** @internal Returns a function that sends one report. The attempt counts once, however often it is called. */
  failureReport(...[stream, point, message, reason, signal]: Parameters<EventStore['reportFailure']>) {
    const reportId = 1 + Math.floor(Math.random() * 2 ** 31)
    return () => retryUntilKnown(() => this.sendFailure(stream, point, message, { reason, reportId }, signal), [], signal)
  }

  /** @internal */
  private async sendFailure(
    stream: string,
    point: string,
    message: Parameters<EventStore['reportFailure']>[2],
    report: { reason: string; reportId: number },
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
   * Resolves when a point has committed an offset. Throws busy after wait, which is at most 30s, and not_processed if the point
   * has parked or skipped that message. In a consumer group, it waits only for that message's partition.
   *
   * @param options unlike wait, which the broker enforces, these also end a call to a frozen broker. Make the timeout longer
   * than wait.
   */
  async waitForPoint(
    stream: string,
    point: string,
    offset: number,
    wait = '5s',
    options: TimeLimitOptions = {},
  ): Promise<Schemas['Point']> {
    const limit = new TimeLimit(options, true, true)
    const input = { path: { name: stream, point }, query: { minOffset: offset, wait } }
    const found = await limit.run(() => this.call('get', '/v1/streams/{name}/points/{point}', input, { signal: limit.signal }))
    if (found.outcome === 'parked' || found.outcome === 'skipped') {
      const detail = `Point ${point} of ${stream} has ${found.outcome} offset ${offset}, so its readers have not processed it.`
      throw new LeatError('not_processed', detail, { point: found })
    }
    return found
  }

  /**
   * Reports a failed attempt at the next message of a point, whose failure policy decides the outcome. If the point parks the
   * message and holds its key, this throws point_moved instead, with the subcode parked.
   */
  async failPoint(stream: string, point: string, offset: number, reason: string): Promise<Schemas['PointOutcome']['outcome']> {
    const input = { path: { name: stream, point }, body: { offset, reason } }
    return (await this.call('post', '/v1/streams/{name}/points/{point}/fail', input)).outcome
  }
}

/** Throws if the decoder or the fold refuses a new event. Once stored, it would make every later update fail. */
async function checkEvents<T, S>(
  events: History<T>['messages'],
  decode?: Decode,
  folder?: Caching<T, S> | Folding<T, S>,
): Promise<void> {
  try {
    const decoded = decode ? await Promise.all(events.map(decode)) : events
    await folder?.foldNew(decoded, decode)
  } catch (error) {
    if (error instanceof PayloadError) {
      throw new PayloadError(`The new events were not stored: ${error.message}`, { cause: error.cause })
    }
    throw error
  }
}

/** Appends a decision on a cached state. Resolves to nothing if the key has to be loaded first. */
async function tryRemembered(history: History<unknown>, decide: () => Promise<unknown[]>, append: Append): Promise<Published[]> {
  const payloads = await decide().catch(() => []) // a refusal counts only if the state is known to be current
  try {
    return payloads?.length > 0 ? await append(history.version, history.basis, payloads) : []
  } catch (error) {
    const outdated = error instanceof LeatError && ['version_conflict', 'dedup_conflict'].includes(error.code)
    if (outdated || error instanceof PayloadError || error instanceof Nack) {
      return []
    }
    throw error
  }
}

/** Returns a function that decodes the payloads of a history. */
function decodingHistory(decoder?: Decoder<unknown>): <H extends History<unknown>>(history: H) => Promise<H> {
  const decode = decoding(decoder)
  return async (history) => {
    if (!decode) {
      return history
    }
    const events = history.messages.map((event) => decode(event).catch((error) => Promise.reject(naming(event, error))))
    return { ...history, messages: await Promise.all(events) }
  }
}

/** Returns a PayloadError that also says which event could not be decoded. Any other error stays as it is. */
function naming({ key, version }: { key: string; version?: number }, error: unknown): unknown {
  if (!(error instanceof PayloadError)) {
    return error
  }
  return new PayloadError(`key ${JSON.stringify(key)}, version ${version}: ${error.message}`, { cause: error.cause })
}
