// The entry point leat-client/testing: tests an application on a real broker, in Node.js. See docs/guides/testing.md.

import { AssertionError } from 'node:assert'
import { readFileSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import type { Database, Orm, TransactionOf } from './adapter.js'
import { Client, type PublishOptions } from './client.js'
import type { Delivery } from './consumer.js'
import { shareClass } from './copies.js'
import { type DecodeOptions, type Decoder, decoding } from './decode.js'
import { LeatError } from './error.js'
import { parseMessages, stringify } from './json.js'
import { type ContentOptions, encode, type Received, received } from './payload.js'
import type { ProjectOptions } from './projection.js'
import { borrow, type Loan } from './sandbox.js'
import type { StreamMessage } from './subscription.js'
import type { Schemas } from './types.js'

/** Runs a function after a test: the context of node:test, or that of Vitest. */
export type TestContext = { after(end: () => Promise<void>): void } | { onTestFinished(end: () => Promise<void>): void }

/** Takes the place of a payload in assertPublished, to check more of a message. */
export class Expected {
  /** @param checks the key, some of the headers, and the delay that the message was published with, such as 3d. */
  constructor(
    readonly payload: unknown,
    readonly checks: { key?: string; headers?: Record<string, unknown>; delay?: string },
  ) {}

  static {
    shareClass(Expected, 'Expected')
  }
}

/** An empty broker for one test. A failed check throws an AssertionError. */
export class TestBroker {
  readonly url: string
  /** Of the broker's database, where the application may create its tables. */
  readonly databaseUrl: string
  readonly client: Client
  /** Bounds drain, wait and close, in milliseconds. */
  timeout = 30_000

  private readonly closing = new AbortController()
  /** Aborts while there are failures. */
  private failed = new AbortController()
  private prefetch?: number
  private readonly workers: Promise<unknown>[] = []
  private readonly failures: unknown[] = []

  private constructor(private readonly loan: Loan) {
    this.url = loan.url
    this.databaseUrl = loan.databaseUrl
    this.client = new Client(loan.url, { name: 'test' })
  }

  /**
   * A URL of the same database as databaseUrl, with a port and a password instead of a Unix socket. Every driver and ORM parses
   * that form.
   */
  get applicationUrl(): string {
    return readFileSync(this.loan.applicationUrlFile, 'utf8').trim()
  }

  /**
   * Gets a broker from leat sandbox, which is started once for each process, from LEAT_PROGRAM or the PATH, unless
   * LEAT_SANDBOX_URL names a running one.
   *
   * @param test closes the broker at its end. Without it, call close.
   * @param config a configuration file, which is applied without its users, mirrors and relays.
   */
  static async create(test?: TestContext | null, config?: string | URL): Promise<TestBroker> {
    const broker = new TestBroker(await borrow(config ? await readFile(config) : undefined))
    if (test) {
      'onTestFinished' in test ? test.onTestFinished(() => broker.close()) : test.after(() => broker.close())
    }
    return broker
  }

  /** Stops the workers, and deletes the broker. Throws what a worker has thrown. */
  async close(): Promise<void> {
    this.closing.abort()
    const overdue = Promise.withResolvers()
    const message = 'A worker does not stop: it has to end when the signal that start gives it aborts.'
    const timer = setTimeout(() => overdue.resolve(this.failures.push(new AssertionError({ message }))), this.timeout)
    await Promise.race([Promise.all(this.workers.splice(0)), overdue.promise])
    clearTimeout(timer)
    this.loan.end()
    this.checkWorkers()
  }

  /** Publishes a message as Client.publish does, and resolves to its id. */
  async publish(channel: string, payload: unknown, options?: PublishOptions): Promise<number> {
    return (await this.client.publish(channel, payload, options)).messageId as number
  }

  /** Publishes the message of a schedule now, and resolves to its id. */
  async runSchedule(schedule: string): Promise<number> {
    return (await this.client.call('post', '/v1/schedules/{schedule}/run', { path: { schedule } })).messageId as number
  }

  /**
   * Consumes a queue until only dead letters and deliberately delayed messages are left. A message that fails is retried without
   * its backoff. Resolves to how often it has called the handler, or rejects with its first failed assertion.
   */
  drain<T = unknown>(
    queue: string,
    handler: (message: Delivery<T>, signal: AbortSignal) => unknown,
    options?: { point?: undefined } & DecodeOptions<T>,
  ): Promise<number>
  /** Runs a handler as subscribe does, from the earliest message, until the replication point has caught up. Rejects with its error. */
  drain<T = unknown>(
    stream: string,
    handler: (message: StreamMessage<T>) => unknown,
    options: { point: string; pool?: undefined } & DecodeOptions<T>,
  ): Promise<number>
  /** Runs a projector as project does, until its point has caught up or has stopped. The point's backoff is short meanwhile. */
  drain<T = unknown>(
    stream: string,
    handler: (tx: Database, message: StreamMessage<T>) => unknown,
    options: { point: string } & Omit<ProjectOptions, 'signal'> & DecodeOptions<T>,
  ): Promise<number>
  /** Does the same with the database of an ORM as the pool. */
  drain<T, D extends Orm>(
    stream: string,
    handler: (tx: TransactionOf<D>, message: StreamMessage<T>) => unknown,
    options: { point: string; pool: D } & Omit<ProjectOptions, 'signal' | 'pool'> & DecodeOptions<T>,
  ): Promise<number>
  /** Repeats the form for node-postgres, because Parameters and call see only the last one. */
  drain<T = unknown>(
    stream: string,
    handler: (tx: Database, message: StreamMessage<T>) => unknown,
    options: { point: string } & Omit<ProjectOptions, 'signal'> & DecodeOptions<T>,
  ): Promise<number>
  async drain(
    channel: string,
    handler: (...given: never[]) => unknown,
    {
      point,
      pool,
      decode,
      ...others
    }: { point?: string; pool?: unknown } & Omit<ProjectOptions, 'pool'> & DecodeOptions<unknown> = {},
  ): Promise<number> {
    let calls = 0
    const stop = new AbortController()
    const { signal } = stop
    let failed: unknown
    const counted = async (...given: unknown[]) => {
      calls++
      try {
        return await handler(...(given as never[]))
      } catch (error) {
        const { name, matcherResult } = Object(error) // failed assertions are marked by name in Node.js and Vitest, by matcherResult in Jest
        if (name === 'AssertionError' || matcherResult) {
          failed ??= error
        }
        throw error
      }
    }
    const work = () => {
      if (point === undefined && !pool) {
        return this.client.consume(channel, counted, { signal, decode, prefetch: this.prefetch })
      }
      return pool
        ? this.client.project(channel, point ?? '', counted, { ...others, pool: pool as Orm, signal, decode })
        : this.client.subscribe(channel, counted, { point, signal, decode })
    }
    const both = [work(), this.call(point === undefined ? 'drain' : 'drain-point', { channel, point }, signal)]
    try {
      await Promise.race(both)
    } finally {
      stop.abort()
      await Promise.allSettled(both)
    }
    if (failed) {
      throw failed
    }
    return calls
  }

  /**
   * Runs a worker in the background, as in `start((signal) => client.consume('jobs', handle, { signal }))`.
   *
   * @param worker has to end when the signal aborts, at the end of the test.
   */
  start(worker: (signal: AbortSignal) => Promise<unknown>): void {
    const { signal } = this.closing
    // A rejection caused by the abort signal is not a failure: that is how fetch, timers and event waits normally stop.
    const stopped = (error?: Error) => signal.aborted && (error === signal.reason || error?.cause === signal.reason)
    const fail = (error: unknown) => {
      this.failures.push(error)
      this.failed.abort()
    }
    this.workers.push(worker(signal).catch((error) => stopped(error) || fail(error)))
  }

  /**
   * Resolves when the workers have finished everything that a message has set off, and skips backoffs meanwhile. A dead letter
   * or a stopped replication point in the flow is a failure, and so is an error of a worker.
   */
  async wait(messageId: number): Promise<void> {
    await this.call('wait', { messageId }, this.failed.signal).finally(() => this.checkWorkers()) // report a dead worker, not the timeout
  }

  /**
   * Makes the delayed messages of all queues due, and resolves to their number. They come in the order of their times.
   * It also ends the cool-down of each open circuit, so the next drain or wait includes its probe.
   *
   * @param by lets only this much time pass, such as 5d. Messages and circuits with more time left are then due that much sooner.
   */
  async skipDelays(by?: string): Promise<number> {
    this.prefetch = 1 // messages that were due days apart must not be in flight together, or one could not cancel the next
    return (await this.call(by === undefined ? 'skip-delays' : 'skip-time', { by })).skipped
  }

  /** Resolves to the messages that a channel has received, in order and with their current states, also copies. */
  async published<T = unknown>(channel: string): Promise<Received<Schemas['StoredMessage'], T>[]> {
    const { messages } = await this.call('published', { channel })
    return messages.map((stored) => received<T, Schemas['StoredMessage']>(stored))
  }

  /**
   * Fails unless a channel has received exactly these payloads, in this order. A JSON object may have more fields than the
   * expected one. Without payloads, the channel must have received nothing.
   *
   * @param payloads an Expected in the place of a payload checks more of the message.
   */
  assertPublished(channel: string, ...payloads: unknown[]): Promise<void> {
    return this.assert(channel, payloads, false)
  }

  /** Does the same as assertPublished, without the messages that were cancelled or replaced. */
  assertUncancelled(channel: string, ...payloads: unknown[]): Promise<void> {
    return this.assert(channel, payloads, true)
  }

  private async assert(channel: string, payloads: unknown[], withoutCancelled: boolean): Promise<void> {
    const all = payloads.map((payload) => (payload instanceof Expected ? payload : new Expected(payload, {})))
    const expected = await Promise.all(all.map(async ({ payload, checks }) => ({ ...(await encode(payload, {})), ...checks })))
    const plain = !withoutCancelled && !payloads.some((payload) => payload instanceof Expected)
    await this.call(plain ? 'assert' : 'assert-messages', { channel, expected, withoutCancelled })
  }

  private checkWorkers(): void {
    if (this.failures.length === 1) {
      this.failed = new AbortController()
    }
    if (this.failures.length > 0) {
      throw this.failures.shift()
    }
  }

  private async call(action: string, command: object, signal?: AbortSignal) {
    type Result = { skipped: number; messages: Schemas['StoredMessage'][] }
    const body = stringify({ ...command, timeout: this.timeout / 1000 })
    try {
      return await new Client(this.loan.controlUrl).send<Result>('post', `/${action}`, {}, { body, signal, messages: true })
    } catch (error) {
      throw error instanceof LeatError && error.code === 'test_failed' ? new AssertionError({ message: error.detail }) : error
    }
  }
}

export interface MessageOptions extends ContentOptions {
  key?: string
  attempt?: number
  /** As in the options of the handler's client. */
  bigints?: boolean
}

let lastId = 0 // distinct ids, or an inbox would drop the messages as redeliveries

/** Resolves to the message that a handler with this decoder would get, or rejects with a PayloadError. */
export function message<T>(
  payload: unknown,
  options: MessageOptions & { decode: Decoder<T> },
): Promise<Delivery<T> & StreamMessage<T>>
/** Returns the message that a handler of a queue or stream would get for this payload, for calling it without a broker. */
export function message<T>(payload: T, options?: MessageOptions): Delivery<T> & StreamMessage<T>
export function message(payload: unknown, options: MessageOptions & DecodeOptions<unknown> = {}): unknown {
  const content = encode(payload, options)
  if (content instanceof Promise) {
    throw new TypeError('Give the bytes of a Blob.')
  }
  const { key: routingKey = '', attempt = 1, bigints } = options
  const [messageId, now] = [++lastId, new Date().toISOString()]
  const wire: Schemas['Delivery'] & Pick<StreamMessage, 'offset' | 'epoch'> = {
    ...content,
    contentType: content.contentType ?? (content.payloadBase64 === undefined ? 'application/json' : 'application/octet-stream'),
    messageId,
    originMessageId: messageId,
    receipt: '',
    channel: '',
    routingKey,
    priority: 0,
    attempt,
    offset: 0,
    epoch: 0,
    publishedAt: now,
    leaseUntil: now,
  }
  const plain = received<unknown, typeof wire>(parseMessages(stringify(wire), bigints), bigints)
  return decoding(options.decode)?.(plain) ?? plain
}
