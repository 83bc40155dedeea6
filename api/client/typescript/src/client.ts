import type { Database, Orm, TransactionOf } from './adapter.js'
import { type CauseOptions, causesOf, handling, withLog, withoutCause } from './causes.js'
import { atLeastOne, type BatchOptions, type ConsumeOptions, Consumer, type Delivery } from './consumer.js'
import { type Decode, type DecodeOptions, decoding, erased } from './decode.js'
import { LeatError } from './error.js'
import { isRelease } from './failure.js'
import { awaitFlow, complete, pageOf, type WaitForFlowOptions } from './flows.js'
import { stringify } from './json.js'
import { type ContentOptions, messageJson, type Received, received } from './payload.js'
import { FailurePolicy, needs, snoozeWarning } from './policy.js'
import { Projection, type ProjectOptions } from './projection.js'
import { generatedPrefix, type Prepared, Publisher, randomId } from './publisher.js'
import { type AnyRebuildOptions, Rebuilder, type RebuildOptions, type RebuildResult } from './rebuild.js'
import { awaitReply, correlationHeader, persist, type RequestOptions, replyToHeader, replyTtl, within } from './requests.js'
import { type StreamMessage, type SubscribeOptions, subscribe } from './subscription.js'
import { checkTimeout, TimeLimit, type TimeLimitOptions } from './time_limit.js'
import { withTrace } from './tracing.js'
import { expect } from './transaction.js'
import { cancelTx, publishTx } from './tx.js'
import type { Published, Schemas } from './types.js'
import { unlessStalled } from './upload.js'
import { EventStore, retryUntilKnown } from './versions.js'

export interface PublishOptions
  extends Omit<Schemas['Message'], 'payload' | 'payloadBase64' | 'routingKey' | 'headers'>,
    TimeLimitOptions {
  /** The routing key. */
  key?: string
  headers?: Record<string, unknown>
  /**
   * The idempotency key: publishing it again does not store the message again. Default: a new id. Without one ('')
   * publishing is faster, but a lost response is an error.
   */
  dedupId?: string
  /** The ids of up to 100 earlier messages. Default: in a handler of consume or subscribe, its message. */
  causedBy?: number[] | null
}

/** Selects the dead letters that match all of its fields. */
export interface DeadLetterFilter {
  /** The routing key. */
  key?: string
  /** Such as rejected or retries_exhausted. */
  reason?: Schemas['DeadLettersFilter']['reason']
  /** The text of the last error. */
  detail?: string
  errorClass?: string
  /** A time in RFC 3339, as is diedBefore. */
  diedAfter?: string
  diedBefore?: string
}

/** 1 to 1000 dead letters or their ids, those that match a filter, or all. */
export type DeadLetterSelection = readonly (number | { messageId: number })[] | DeadLetterFilter | 'all'

/** Calls a broker. It has nothing to close: it keeps connections only while it consumes or subscribes. */
export class Client extends EventStore {
  private readonly publishers = new Map<string, Publisher>()
  private readonly id = randomId()
  private published = 0
  private readonly replyQueues = new Set<string>()

  /** Declares a channel: a queue, unless the spec says otherwise. The call is idempotent. */
  declare(channel: string, spec: Schemas['ChannelSpec'] = {}): Promise<Schemas['Channel']> {
    return this.call('put', '/v1/channels/{name}', { path: { name: channel }, body: spec })
  }

  /**
   * Stores a message, and resolves when it is durable. Binary values and Blobs are stored as they are, and so is a string
   * with a content type other than JSON. Anything else is stored as JSON, with bigints, or refused.
   *
   * Concurrent calls are batched into one request. If the broker is unreachable or does not respond, the client
   * retries for a minute, and the message is still stored only once. The options timeout and signal end that sooner.
   */
  async publish(channel: string, payload: unknown, options: PublishOptions = {}): Promise<Published> {
    const limit = new TimeLimit(options, Boolean(options.dedupId))
    return limit.run(() => this.submit(channel, this.prepare(payload, options), limit))
  }

  /**
   * Stores a message in the caller's database transaction, and resolves to its id. It commits or rolls back with it.
   *
   * The options are those of publish without timeout and signal, and there is no dedupId by default. If the message is refused,
   * the driver throws its own error, with one of Leat's SQLSTATEs, and the transaction is aborted.
   *
   * The transaction is either in the broker's database, with the role leat_publisher, or in a database with an outbox
   * (leat outbox sql). There, the id is 0.
   *
   * @param tx a transaction of Drizzle, Kysely, Knex or Prisma, a client of node-postgres, or an Adapter.
   */
  publishTx(
    tx: Database | Orm,
    channel: string,
    payload: unknown,
    options: Omit<PublishOptions, 'expectedVersion' | 'timeout' | 'signal'> = {},
  ): Promise<number> {
    const causedBy = causesOf(this, options.causedBy)
    return publishTx(
      tx,
      channel,
      payload,
      { ...options, causedBy, headers: withLog(causedBy, withTrace(options.headers)) },
      (text) => this.warn(text),
      this.options.name,
    )
  }

  /**
   * Cancels the waiting messages of a key and publishes a new one, atomically. With a delay, that debounces. A message that a
   * consumer has received or prefetched is in flight, and stays. It needs the right cancel or recover besides publish.
   *
   * If the response is lost, it repeats the request for up to a minute. Calls that overlap are stored in any order.
   */
  async replace(queue: string, payload: unknown, options: PublishOptions & { key: string }): Promise<Published> {
    const limit = new TimeLimit(options, Boolean(options.dedupId))
    const { key, dedupId, json } = this.prepare(payload, options)
    const cancel = stringify([{ queue, routingKey: key }])
    const body = `{"cancel":${cancel},"publish":[{"channel":${stringify(queue)},"messages":[${await json}]}]}`
    const post = () =>
      unlessStalled(
        body,
        (upload) => this.send<Schemas['TransactionResult']>('post', '/v1/transactions', {}, upload),
        limit.signal,
      )
    const send = () => limit.write(post)
    const lost: LeatError[] = []
    const result = await limit
      .run(() => (dedupId ? retryUntilKnown(send, lost, limit.signal) : send()))
      .catch((error) => {
        throw lost.length > 0 ? Object.assign(error, { uncertain: true }) : error
      })
    logWarning(this, queue, result.cancel?.[0])
    return result.publish[0]?.messages[0] as Published
  }

  /**
   * Removes the ready and delayed messages of a routing key, and those that its circuit holds, and resolves to their number,
   * which may be 0. Other dead letters stay. So do messages in flight, and a logged warning counts them. See also replace.
   */
  async cancel(queue: string, key: string): Promise<number> {
    const result = await this.call('post', '/v1/queues/{name}/cancel', { path: { name: queue }, body: { routingKey: key } })
    logWarning(this, queue, result)
    return result.cancelled
  }

  /**
   * Like cancel, but in the caller's database transaction. A publishTx after it replaces the messages, unless it repeats the
   * dedupId of one: then it stores nothing.
   *
   * @param tx as for publishTx. It has to be read committed, and needs the right to call leat.cancel.
   */
  cancelTx(tx: Database | Orm, queue: string, key: string): Promise<number> {
    return cancelTx(tx, queue, key, (text) => this.warn(text))
  }

  /** Resolves to the dead letters of a queue, by ascending id: all that match, or the first limit of them. */
  async deadLetters<T = unknown>(
    queue: string,
    { limit = Number.POSITIVE_INFINITY, ...filter }: DeadLetterFilter & { limit?: number } = {},
  ): Promise<Received<Schemas['StoredMessage'], T>[]> {
    const letters: Schemas['StoredMessage'][] = []
    for (let cursor: string | undefined, more = true; more && letters.length < limit; more = cursor !== undefined) {
      const query = { ...fieldsOf(filter), cursor, limit: Math.min(limit - letters.length, 1000) }
      const path = '/v1/queues/{name}/dead-letters'
      const page = await this.send<Schemas['DeadLetterPage']>('get', path, { path: { name: queue }, query }, { messages: true })
      letters.push(...page.deadLetters)
      cursor = page.nextCursor
    }
    return letters.map((letter) => received<T, typeof letter>(letter, this.options.bigints))
  }

  /**
   * Returns dead letters to their queue. Only those that are named one by one pass an open circuit.
   *
   * @param options to is another channel, which gets them as new messages. ttl replaces their original one. overtake
   *   lets named messages pass earlier dead letters of their FIFO key, which may then follow them.
   */
  async recover(
    queue: string,
    which: DeadLetterSelection,
    options: { to?: string; ttl?: string; overtake?: boolean } = {},
  ): Promise<Schemas['RecoverResult']> {
    const body = { ...options, ...selectionOf(which) }
    const result = await this.call('post', '/v1/queues/{name}/dead-letters/recover', { path: { name: queue }, body })
    logWarning(this, queue, result)
    return result
  }

  /** Deletes dead letters. */
  async purgeDeadLetters(queue: string, which: DeadLetterSelection): Promise<Schemas['PurgeDeadLettersResult']> {
    return this.call('post', '/v1/queues/{name}/dead-letters/purge', { path: { name: queue }, body: selectionOf(which) })
  }

  /** Returns a message as the HTTP API takes it. */
  private prepare(payload: unknown, options: PublishOptions): Prepared {
    // Accept routingKey, the HTTP API's name, as an alias of the key option. Otherwise it would be silently ignored
    // when untyped code passes it.
    const { routingKey } = options as { routingKey?: string }
    const { key = routingKey, dedupId = `${generatedPrefix}${this.id}-${++this.published}`, timeout, signal, ...others } = options
    const causedBy = causesOf(this, options.causedBy)
    const content = { ...options, headers: withLog(causedBy, withTrace(options.headers)) }
    const json = messageJson(payload, content, { ...others, causedBy, routingKey: key, dedupId: dedupId || undefined })
    return { key: key ?? '', dedupId, json }
  }

  private submit(channel: string, { key, dedupId, json }: Prepared, limit: TimeLimit): Promise<Published> {
    let publisher = this.publishers.get(channel)
    if (!publisher) {
      publisher = new Publisher(this, channel)
      this.publishers.set(channel, publisher)
      void publisher.run(() => this.publishers.delete(channel))
    }
    return publisher.publish({ json, key, repeatable: dedupId !== '', limit })
  }

  /**
   * Returns the messages that led to a message and those that followed from them, by ascending id. It reads as many pages as
   * necessary. To read a very large flow page by page, use call.
   *
   * The scope 'direct' has the message's ancestors and descendants, and 'all' adds the ancestors' other
   * descendants.
   */
  async flow(id: number, { scope }: { scope?: 'all' | 'direct' | 'ancestors' | 'descendants' } = {}): Promise<Schemas['Flow']> {
    return complete(this, await pageOf(this, id, { scope }), scope)
  }

  /**
   * Waits until everything that a message has set off is finished, and resolves to the message and its descendants.
   *
   * Then no descendant is ready, in flight or in backoff, and the replication points of their streams have passed them. Messages
   * that are delayed on purpose are not awaited; unfinished lists them. After a dead letter, a stopped point or a parked message,
   * it fails with the code flow_failed, and names the message and its error.
   *
   * @param message its id, the result of publish, or a received message.
   */
  async waitForFlow(message: number | { messageId?: number }, options: WaitForFlowOptions = {}): Promise<Schemas['Flow']> {
    const id = typeof message === 'number' ? message : message?.messageId
    if (id === undefined) {
      throw new TypeError('waitForFlow takes the id of a message, or an object with its messageId.')
    }
    return awaitFlow(this, id, options)
  }

  /** Publishes a message, and resolves to the reply of its consumer. */
  async request<T = unknown>(channel: string, payload: unknown, options: RequestOptions = {}): Promise<Delivery<T>> {
    const { timeout = 30_000, replyTo = `${channel}.replies`, ...others } = options
    checkTimeout(timeout)
    const id = `${this.id}-${++this.published}`
    const headers = { ...others.headers, [replyToHeader]: replyTo, [correlationHeader]: id }
    return within(timeout, channel, async (signal) => {
      try {
        const message = this.prepare(payload, { ...others, headers, ttl: `${timeout}ms` })
        await Promise.all([message.json, this.declareReplies(replyTo, signal)])
        const limit = new TimeLimit({ signal })
        await limit.run(() => this.submit(channel, message, limit))
        return await awaitReply<T>(this, replyTo, id, signal)
      } catch (error) {
        this.replyQueues.delete(replyTo) // the reply queue may have been deleted
        throw error
      }
    })
  }

  private async declareReplies(queue: string, signal: AbortSignal): Promise<void> {
    if (!this.replyQueues.has(queue)) {
      // A user who may not declare the queue can still use an existing one.
      await persist(signal, () => this.declare(queue)).catch(ignore('forbidden'))
      this.replyQueues.add(queue)
    }
  }

  /** Responds to a message that request has published. Only the first reply is stored. */
  async reply(request: Pick<Delivery, 'headers'>, payload: unknown, options: ContentOptions & CauseOptions = {}): Promise<void> {
    const { [replyToHeader]: queue, [correlationHeader]: id } = request.headers
    if (!(queue && id && typeof queue === 'string' && typeof id === 'string')) {
      throw new TypeError(`The message is not a request: it lacks the header ${replyToHeader} or ${correlationHeader}.`)
    }
    const dedupId = generatedPrefix + id
    await this.publish(queue, payload, { ...options, key: id, dedupId, ttl: replyTtl }).catch(ignore('dedup_conflict'))
  }

  /**
   * Calls the handler for each message of a queue, and acks the message afterwards. If the handler throws, the message is
   * retried as the policy of the queue says; a Nack decides otherwise.
   *
   * It extends the leases meanwhile, and connects again after a lost connection. It resolves after the signal of the options,
   * when the running handlers have finished. The queue gets the other messages back.
   *
   * @param handler its signal aborts when another consumer may have the message.
   */
  async consume<T = unknown>(
    queue: string,
    handler: (message: Delivery<T>, signal: AbortSignal) => unknown,
    options: ConsumeOptions & DecodeOptions<T> = {},
  ): Promise<void> {
    const handle = (message: Delivery<T>, signal: AbortSignal) => handling(this, message, () => handler(message, signal))
    return new Consumer<T>(this, queue, ([message], signal) => handle(message as Delivery<T>, signal), options, 1).run()
  }

  /**
   * Does the same as consume, but the handler gets the available messages at once, those of a FIFO key in order. What it throws
   * holds for all of them, unless it is a BatchError. The messages of a failed batch are retried in smaller batches, and alone on
   * their last attempt, so that a poison message does not make dead letters of the others.
   * See fullRetryBatches and isolateRetries.
   */
  async consumeBatches<T = unknown>(
    queue: string,
    handler: (messages: Delivery<T>[], signal: AbortSignal) => unknown,
    { maxBatch = 100, ...options }: ConsumeOptions & BatchOptions & DecodeOptions<T> = {},
  ): Promise<void> {
    return new Consumer<T>(
      this,
      queue,
      (messages, signal) => withoutCause(() => handler(messages, signal)),
      options,
      maxBatch,
    ).run()
  }

  /**
   * Reads a stream in order, each message once, also after lost connections. A message counts as handled when the loop asks
   * for the next one. The message at which the loop is left comes again; to end after it, use the signal of the options.
   */
  subscribe<T = unknown>(
    stream: string,
    options?: SubscribeOptions & DecodeOptions<T>,
  ): AsyncGenerator<StreamMessage<T>, void, void>
  /** Does the same with a function. A message counts as handled when the function has returned. An exception ends it. */
  subscribe<T = unknown>(
    stream: string,
    handler: (message: StreamMessage<T>) => unknown,
    options?: SubscribeOptions & DecodeOptions<T>,
  ): Promise<void>
  subscribe<T>(
    stream: string,
    handler: (SubscribeOptions & DecodeOptions<T>) | ((message: StreamMessage<T>) => unknown) = {},
    options: SubscribeOptions & DecodeOptions<T> = {},
  ): AsyncGenerator<StreamMessage<T>, void, void> | Promise<void> {
    if (typeof handler !== 'function') {
      return this.iterate(stream, handler)
    }
    const handle = (message: StreamMessage<T>) => handling(this, message, () => handler(message))
    return this.subscribeBatches<T>(stream, ([message]) => handle(message as StreamMessage<T>), { ...options, maxBatch: 1 })
  }

  private async *iterate<T>(
    stream: string,
    options: SubscribeOptions & DecodeOptions<T>,
  ): AsyncGenerator<StreamMessage<T>, void, void> {
    if (options.reportFailures) {
      throw new TypeError(needs)
    }
    const decode = decoding(options.decode)
    for await (const { messages } of subscribe<T>(this, stream, options, 1)) {
      const [message] = decode ? await decodeAll(messages, decode) : messages
      if (options.signal?.aborted) {
        return
      }
      if (message) {
        yield message
      }
    }
  }

  /**
   * Applies a point's messages to a read model in PostgreSQL, each exactly once. It skips erased messages.
   *
   * A message that fails is tried alone, as the failure policy of the point says. While the database is unavailable, the runner
   * waits, which counts no attempts. It ends as subscribe does with reportFailures, with the driver's error if its first
   * login has a wrong password, or with the error offset_mismatch if the stream cannot continue the read model. Messages that it
   * loses in a restore come again.
   *
   * @param point a new one starts at the earliest message.
   * @param handler it must not end the transaction, or have effects outside it.
   */
  project<T = unknown>(
    stream: string,
    point: string,
    handler: (tx: Database, message: StreamMessage<T>) => unknown,
    options: ProjectOptions & DecodeOptions<T>,
  ): Promise<void>
  /** Does the same with the database of an ORM as the pool, and calls the handler with a transaction of that ORM. */
  project<T, D extends Orm>(
    stream: string,
    point: string,
    handler: (tx: TransactionOf<D>, message: StreamMessage<T>) => unknown,
    options: Omit<ProjectOptions, 'pool'> & { pool: D } & DecodeOptions<T>,
  ): Promise<void>
  /** Repeats the form for node-postgres, because Parameters and call see only the last one. */
  project<T = unknown>(
    stream: string,
    point: string,
    handler: (tx: Database, message: StreamMessage<T>) => unknown,
    options: ProjectOptions & DecodeOptions<T>,
  ): Promise<void>
  async project<T>(
    stream: string,
    point: string,
    handler: (tx: never, message: StreamMessage<T>) => unknown,
    options: Omit<ProjectOptions, 'pool'> & { pool: unknown } & DecodeOptions<T>,
  ): Promise<void> {
    expect('handler', handler, 'function')
    const decode = decoding(options.decode)
    const apply = async (tx: never, messages: StreamMessage<T>[]) => {
      const message = messages[0] as StreamMessage<T>
      return handler(tx, decode ? await decode(message) : message)
    }
    return new Projection(this, stream, point, apply, options, false).run()
  }

  /**
   * Does the same as project, but the handler gets all messages of a transaction, to write them in one statement. If it fails, it
   * gets each of these messages alone, so that only the one at fault counts an attempt.
   */
  projectBatches<T = unknown>(
    stream: string,
    point: string,
    handler: (tx: Database, messages: StreamMessage<T>[]) => unknown,
    options: ProjectOptions & DecodeOptions<T>,
  ): Promise<void>
  /** Does the same with the database of an ORM as the pool, and calls the handler with a transaction of that ORM. */
  projectBatches<T, D extends Orm>(
    stream: string,
    point: string,
    handler: (tx: TransactionOf<D>, messages: StreamMessage<T>[]) => unknown,
    options: Omit<ProjectOptions, 'pool'> & { pool: D } & DecodeOptions<T>,
  ): Promise<void>
  async projectBatches<T>(
    stream: string,
    point: string,
    handler: (tx: never, messages: StreamMessage<T>[]) => unknown,
    options: Omit<ProjectOptions, 'pool'> & { pool: unknown } & DecodeOptions<T>,
  ): Promise<void> {
    expect('handler', handler, 'function')
    const decode = decoding(options.decode)
    const apply: typeof handler = async (tx, messages) => handler(tx, decode ? await Promise.all(messages.map(decode)) : messages)
    return new Projection(this, stream, point, apply, options, true).run()
  }

  /**
   * Rebuilds the rows of some routing keys in the read model of a projector, which may be running. It takes that projector's handler
   * and options. For each key, one transaction calls deleteRows, and applies the key's messages up to where the projector is. Erased
   * messages are left out, so an erased key ends without rows.
   *
   * It refuses a key that has a message in the point's parking queue, or whose messages retention may have removed.
   *
   * It waits for locks, and repeats a transaction after a deadlock or a serialization failure. It rejects at any other error, or if
   * the signal aborts, and can then be called again. The error is offset_mismatch if the projector has never run, or its offsets
   * belong to another stream.
   */
  rebuildKeys<T = unknown>(
    stream: string,
    point: string,
    handler: (tx: Database, message: StreamMessage<T>) => unknown,
    options: ProjectOptions & RebuildOptions & DecodeOptions<T>,
  ): Promise<RebuildResult>
  /** Does the same with the database of an ORM as the pool, and calls both functions with a transaction of that ORM. */
  rebuildKeys<T, D extends Orm>(
    stream: string,
    point: string,
    handler: (tx: TransactionOf<D>, message: StreamMessage<T>) => unknown,
    options: Omit<ProjectOptions, 'pool'> & { pool: D } & RebuildOptions<TransactionOf<D>> & DecodeOptions<T>,
  ): Promise<RebuildResult>
  async rebuildKeys<T>(
    stream: string,
    point: string,
    handler: (tx: never, message: StreamMessage<T>) => unknown,
    options: AnyRebuildOptions<T>,
  ): Promise<RebuildResult> {
    expect('handler', handler, 'function')
    const apply = (tx: never, [message]: StreamMessage<T>[]) => handler(tx, message as StreamMessage<T>)
    return new Rebuilder(this, stream, point, apply, { ...options, maxBatch: 1 }).run()
  }

  /** Does the same as rebuildKeys with the handler of projectBatches. The messages of a batch have the same key. */
  rebuildKeysBatches<T = unknown>(
    stream: string,
    point: string,
    handler: (tx: Database, messages: StreamMessage<T>[]) => unknown,
    options: ProjectOptions & RebuildOptions & DecodeOptions<T>,
  ): Promise<RebuildResult>
  /** Does the same with the database of an ORM as the pool, and calls both functions with a transaction of that ORM. */
  rebuildKeysBatches<T, D extends Orm>(
    stream: string,
    point: string,
    handler: (tx: TransactionOf<D>, messages: StreamMessage<T>[]) => unknown,
    options: Omit<ProjectOptions, 'pool'> & { pool: D } & RebuildOptions<TransactionOf<D>> & DecodeOptions<T>,
  ): Promise<RebuildResult>
  async rebuildKeysBatches<T>(
    stream: string,
    point: string,
    handler: (tx: never, messages: StreamMessage<T>[]) => unknown,
    options: AnyRebuildOptions<T>,
  ): Promise<RebuildResult> {
    expect('handler', handler, 'function')
    return new Rebuilder(this, stream, point, handler, options).run()
  }

  /** Does the same as subscribe, but the handler gets the available messages at once. */
  async subscribeBatches<T = unknown>(
    stream: string,
    handler: (messages: StreamMessage<T>[]) => unknown,
    { maxBatch = 100, ...options }: SubscribeOptions & BatchOptions & DecodeOptions<T> = {},
  ): Promise<void> {
    atLeastOne('maxBatch', maxBatch)
    const decode = decoding(options.decode)
    const handle = decode
      ? (messages: StreamMessage<T>[]) => decodeAll(messages, decode).then((decoded) => decoded.length > 0 && handler(decoded))
      : handler
    if (options.reportFailures) {
      return new FailurePolicy<T>(this, stream, (messages) => handle(messages), options).run(maxBatch)
    }
    for await (const { messages } of subscribe<T>(this, stream, options, maxBatch)) {
      if (options.signal?.aborted) {
        return // it has aborted while the batch was on its way here
      }
      try {
        await withoutCause(() => handle(messages))
      } catch (failure) {
        if (isRelease(failure)) {
          this.warn(`${stream}: ${snoozeWarning}`)
        }
        throw failure
      }
    }
  }
}

/** Logs the warning that the broker may have put into a result. */
function logWarning(client: Client, channel: string, result?: { warning?: string }): void {
  if (result?.warning) {
    client.warn(`${channel}: ${result.warning}`)
  }
}

/** Decodes the messages of a stream. It leaves out erased ones, which have no payload and would stop every reader. */
async function decodeAll<T>(messages: StreamMessage<T>[], decode: Decode): Promise<StreamMessage<T>[]> {
  const decoded: StreamMessage<T>[] = []
  for (const message of messages) {
    if (!erased(message)) {
      decoded.push(await decode(message))
    }
  }
  return decoded
}

/** Refuses a field that is undefined, because leaving it out would select more dead letters than were meant. */
function fieldsOf(filter: DeadLetterFilter): Schemas['DeadLettersFilter'] {
  if (typeof filter !== 'object' || Object.values(filter).some((value) => value === undefined || value === null)) {
    throw new TypeError("Select dead letters by a list, by 'all', or by a filter whose fields all have values.")
  }
  const { key, ...others } = filter
  return { routingKey: key, ...others }
}

function selectionOf(which: DeadLetterSelection): Schemas['PurgeDeadLettersRequest'] {
  if (Array.isArray(which)) {
    return { ids: which.map((message) => message?.messageId ?? message) }
  }
  return which === 'all' ? { all: true } : { filter: fieldsOf(which as DeadLetterFilter) }
}

/** Returns a handler of rejections that lets one error code pass. */
function ignore(code: string): (error: unknown) => void {
  return (error) => {
    if (!(error instanceof LeatError && error.code === code)) {
      throw error
    }
  }
}
