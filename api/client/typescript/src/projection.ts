// Keeps a read model in a PostgreSQL database up to date.

import { type BuiltIn, ignore } from './adapter.js'
import { accepted, adaptOrm } from './adapters/index.js'
import { fromPool, type Pool } from './adapters/node-postgres.js'
import { BatchLimit } from './batch_limit.js'
import { withoutCause } from './causes.js'
import { atLeastOne, type BatchOptions, Consumer, type Delivery } from './consumer.js'
import { erased } from './decode.js'
import { LeatError } from './error.js'
import { Nack } from './failure.js'
import type { Gate } from './gate.js'
import { declareHolding, originalOf } from './holding.js'
import { Inbox } from './inbox.js'
import { used } from './json.js'
import { type Held, Offsets, Outage, type Rows } from './offsets.js'
import { abortable, pauses, sleep } from './pauses.js'
import { FailurePolicy } from './policy.js'
import type { StreamMessage, SubscribeOptions } from './subscription.js'
import { chainOf, expect, expectName, PartialCommit, stateOf, Transaction } from './transaction.js'
import { turn } from './turns.js'
import type { Schemas } from './types.js'
import type { EventStore } from './versions.js'

export type { Pool }

export interface ProjectOptions extends BatchOptions, Pick<SubscribeOptions, 'signal' | 'partitions'> {
  /** The database with the read model. */
  pool: Pool
  /** Has the offsets, and is created if it is missing. It may have a schema. Default: leat_offsets. */
  table?: string
  /**
   * A FIFO queue in which the point parks a poison message and the later messages of its key, while the other keys go on. The runner
   * declares the queue, the point and its parkIn where they are missing, and applies the parked messages with the same handler. It
   * fails with point_conflict if they are set up otherwise.
   */
  holdKeysIn?: string
  /** Applies each parked message once. Default: the inbox that is named after the queue. */
  inbox?: Inbox
}

/** By partition: the first message of a batch. */
type Firsts = Map<number, StreamMessage<unknown>>

/** The work of a transaction. It calls spare before the handler, so that a shutdown lets it finish. */
type Work<R> = (tx: Transaction, spare: () => void) => Promise<R>

/** The offsets after a transaction, and the messages that it has left for another. */
interface Applied<T> {
  rows: Rows
  rest: StreamMessage<T>[]
}

const watchEvery = 5000
const checkRepairEvery = 500
const alignTimeout = 15_000
const grace = 10_000 // ms for which a shutdown waits for a transaction that has called the handler
const frozenAfter = 10 // seconds that a blocking projector may idle in a transaction before its session is ended
const lockNotAvailable = '55P03'

/**
 * The SQLSTATEs for which no message is to blame: a lost connection, a deadlock or serialization failure, a lack of resources, a
 * shutdown, a lock timeout, and a primary that has become read-only. 08P01 is not one of them, because node-postgres gets it for
 * a wrong number of parameters.
 */
const temporary = /^(08(?!P01)|40|53|57P|55P03|25006)/

/** The SQLSTATEs with which idle_in_transaction_session_timeout and transaction_timeout end a session. */
const timeLimit = /^25P0[34]/

/** The connection has broken during the transaction. */
class ConnectionLost extends Outage {}

// Waiting cannot fix these failures to connect. The text decides, since some have no SQLSTATE. A wrong password ends only a runner
// that has never connected, because later it may be in the middle of a rotation.
const closed = /after calling end|driver has already been destroyed|Unable to acquire a connection|No transactions support/
const wrongPassword = /^28P01|SASL/

/** Applies each batch of a subscription in one transaction, together with its last offset. */
export class Projection<T> {
  private readonly offsets: Offsets
  private readonly database: BuiltIn
  private readonly stop = new AbortController()
  private readonly signal: AbortSignal
  /** By partition: what its next message follows. While that stays the same, a batch needs no check. */
  private readonly bases = new Map<number, string>()
  /** What has ended the runner, other than a message. */
  private failure: unknown
  private connected = false
  /** Whether holds make the point deliver messages again that are applied. */
  private expectsRepeats = false
  private readonly limit: BatchLimit
  /** What the handler has had in the running transaction. */
  private handed: StreamMessage<T>[] = []
  /**
   * What the earlier transactions of a divided batch have committed. If a later one fails, the failure policy repeats every message
   * of the batch, and these must not be taken for messages that the broker has redelivered.
   */
  private readonly stored = new WeakSet<StreamMessage<T>>()

  constructor(
    private readonly client: EventStore,
    private readonly stream: string,
    private readonly point: string,
    private readonly handler: (tx: never, messages: StreamMessage<T>[]) => unknown,
    private readonly options: Omit<ProjectOptions, 'pool'> & { pool: unknown },
    /** Whether the handler gets all new messages of a transaction. Otherwise it gets one at a time. */
    private readonly takesBatches: boolean,
  ) {
    if (!point || !options.pool) {
      throw new TypeError('A projection needs a point and a pool.')
    }
    this.database = poolOf(options.pool)
    expectName('stream', stream)
    expect('handler', handler, 'function')
    if (options.holdKeysIn !== undefined) {
      expectName('holdKeysIn', options.holdKeysIn)
    }
    if (options.inbox !== undefined && !(options.holdKeysIn && typeof options.inbox.enter === 'function')) {
      throw new TypeError('inbox must be an Inbox, and needs holdKeysIn.')
    }
    this.offsets = new Offsets(options.table ?? 'leat_offsets', stream, point)
    this.signal = AbortSignal.any([this.stop.signal, options.signal ?? this.stop.signal])
    const { maxBatch = 100 } = options
    this.limit = new BatchLimit(maxBatch)
  }

  async run(): Promise<void> {
    const { stream, point, signal } = this
    const { partitions, holdKeysIn } = this.options
    const maxBatch = this.limit.most
    atLeastOne('maxBatch', maxBatch)
    let watching: Promise<unknown> | undefined
    let repairing: Promise<unknown> | undefined
    try {
      // Reach the database before subscribing, so that a projector that cannot connect does not take the replication
      // point from a healthy one.
      await this.persist([], (tx) => this.offsets.create(tx.sql))
      if (holdKeysIn) {
        const inbox = this.options.inbox ?? new Inbox(holdKeysIn)
        await this.prepareHolding(holdKeysIn, inbox)
        repairing = this.consumeParked(holdKeysIn, inbox).catch((error) => this.fail(error))
      }
      watching = this.watch().catch((error) => this.fail(error))
      const onError = (error: unknown) => this.fail(error) // ends a batch that is waiting out an outage
      const options = { point, from: 'earliest', partitions, signal, onError }
      await new FailurePolicy<T>(this.client, stream, (batch, gate) => this.handle(batch, gate), options).run(maxBatch)
    } catch (error) {
      if (error !== interrupted && !this.failure) {
        throw error
      }
    } finally {
      this.stop.abort()
      await Promise.all([watching, repairing])
    }
    if (this.failure) {
      throw this.failure
    }
  }

  /** Ends the runner, and returns the error. A subscription that is ending reports no failures. */
  private fail(error: unknown): unknown {
    this.failure ??= error === interrupted ? undefined : error
    this.stop.abort()
    return error
  }

  private warn(text: string, cause?: unknown): void {
    this.client.warn(`point ${this.point}: ${text}`, cause)
  }

  private async prepareHolding(queue: string, inbox: Inbox): Promise<void> {
    await this.persist([], (tx) => inbox.createWith(tx.sql))
    const path = { name: this.stream, point: this.point }
    const body = { partitions: this.options.partitions, holdKeysIn: queue }
    await this.retry([], () =>
      declareHolding(this.client, path, body, AbortSignal.any([this.signal, AbortSignal.timeout(alignTimeout)])).catch((error) =>
        Promise.reject(this.signal.aborted ? interrupted : error),
      ),
    )
  }

  /** Applies the messages of the parking queue until the runner ends. */
  private consumeParked(queue: string, inbox: Inbox): Promise<void> {
    const repair = ([parked]: Delivery<T>[], lost: AbortSignal) =>
      withoutCause(() => this.applyParked(parked as Delivery<T>, inbox, lost)).catch((error) =>
        Promise.reject(error === interrupted ? new Nack('the projector has ended', { action: 'release' }) : error),
      )
    return new Consumer<T>(this.client, queue, repair, { signal: this.signal }, 1).run()
  }

  /**
   * Calls the handler for a parked message, unless the inbox has it. It locks the stored offset of partition 0, because outside a
   * group, a handler may rely on running alone, and standbys get parked messages too.
   */
  private async applyParked(parked: Delivery<T>, inbox: Inbox, lost: AbortSignal): Promise<void> {
    await this.awaitRepair(parked, lost)
    await this.persist([0], async (tx, spare) => {
      lost.throwIfAborted()
      await this.offsets.lock(tx.sql, [0])
      const { first, id } = await inbox.enter(tx.sql, parked)
      if (first) {
        spare()
        await this.handler((await tx.share(id)) as never, [originalOf(parked, this.stream)])
      }
    })
  }

  /** Waits until the read model has all that precedes a parked message, which it may have lost in a restore. */
  private async awaitRepair({ offset, messageId }: Delivery<T>, lost: AbortSignal): Promise<void> {
    try {
      for (let waits = 0; !lost.aborted && !(await this.align(new Map(), offset)); waits++) {
        if (waits === 0) {
          this.warn(`parked message ${messageId} waits until the point has passed it again`)
        }
        await sleep(checkRepairEvery, this.signal)
      }
    } catch (error) {
      this.fail(error)
      throw interrupted // the message is not to blame
    }
  }

  /** Notices a restore of the read model while no message arrives. */
  private async watch(): Promise<void> {
    while (!this.signal.aborted) {
      await this.align(new Map())
      await sleep(watchEvery, this.signal)
    }
  }

  /** Repeats a transaction that locks these rows until it ends without an outage. */
  private persist<R>(rows: number[], work: Work<R>): Promise<R> {
    return this.retry(rows, () => this.transact(work))
  }

  private async retry<R>(rows: number[], transaction: () => Promise<R>): Promise<R> {
    for (let pause = pauses(), idle = frozenAfter; !this.signal.aborted; await sleep(pause(), this.signal)) {
      try {
        return await transaction()
      } catch (error) {
        if (!(error instanceof Outage)) {
          throw error
        }
        this.warn(error.message, error.cause)
        if (stateOf(error) === lockNotAvailable && (await this.evict(rows, idle))) {
          this.warn('ended the database session of a frozen runner')
          idle *= 2 // wait longer next time, or two slow projectors could evict each other forever
        }
      }
    }
    throw interrupted
  }

  /** Runs a transaction that may call the handler, and adjusts the batch limit. */
  private async attempt<R>(work: Work<R>): Promise<R> {
    this.handed = []
    try {
      const result = await this.transact(work)
      if (this.handed.length > 0) {
        this.limit.grow()
      }
      return result
    } catch (error) {
      if (error instanceof ConnectionLost) {
        await this.shrinkBatches()
      }
      throw error
    }
  }

  private async shrinkBatches(): Promise<void> {
    const [first] = this.handed
    if (!first || !this.limit.shrink(this.handed.length)) {
      return
    }
    if (this.handed.length > 1) {
      this.warn(`a batch may have outlasted a time limit of the database; going on with smaller batches of ${this.limit.size}`)
      return
    }
    await this.reportSlow(first)
  }

  /**
   * Logs a message that is too slow on its own. It first commits the messages before it, because only a point's next message can be
   * skipped. If that fails, the next report tries again.
   */
  private async reportSlow(message: StreamMessage<T>): Promise<void> {
    const { offset, messageId } = message
    if (offset > 0) {
      await abortable(this.client.commit(this.stream, this.point, { ...message, offset: offset - 1 }), this.signal).catch(ignore)
    }
    this.warn(
      `offset ${offset} (message ${messageId}): the database session keeps ending during one message, which may be too ` +
        "slow for transaction_timeout, idle_in_transaction_session_timeout or a library's own transaction timeout, such as " +
        "Prisma's; raise the limit, or skip the message",
    )
  }

  private evict(rows: number[], idle: number): Promise<unknown> {
    const ended = this.transact((tx) => this.offsets.evict(tx.sql, rows, idle))
    return ended.catch((error) => this.warn('looking for a frozen runner', error))
  }

  /** Runs a transaction, and tells an Outage from a failure of the work. A shutdown ends it: the database may be silent. */
  private async transact<R>(work: Work<R>): Promise<R> {
    const transaction = new Transaction(this.database, (text) => this.warn(text))
    const cut = new AbortController()
    let patience = 0
    let timer: ReturnType<typeof setTimeout> | undefined
    const spare = () => {
      patience = grace
    }
    const stop = () => {
      timer = setTimeout(() => cut.abort(), patience)
    }
    this.signal.aborted ? stop() : this.signal.addEventListener('abort', stop)
    try {
      return await transaction.run((tx) => work(tx, spare), cut.signal)
    } catch (error) {
      if (error instanceof PartialCommit || (!transaction.begun && this.isHopeless(error))) {
        this.fail(error)
      }
      const lost = transaction.lost || timeLimit.test(stateOf(error))
      if (error instanceof Outage || (transaction.begun && !lost && !temporary.test(stateOf(error)))) {
        throw error
      }
      if (this.signal.aborted) {
        throw interrupted
      }
      throw lost ? new ConnectionLost(error) : new Outage(error)
    } finally {
      this.connected ||= transaction.begun
      this.signal.removeEventListener('abort', stop)
      clearTimeout(timer)
    }
  }

  private isHopeless(error: unknown): boolean {
    const text = [stateOf(error), ...chainOf(error).map(({ message }) => message)].join(' ')
    return closed.test(text) || (!this.connected && wrongPassword.test(text))
  }

  /**
   * Has the broker check the stored offsets, and whether these messages follow them. Resolves to the rows that were checked, or to
   * undefined if the messages have to be discarded, or if the parked message with this offset has to wait.
   */
  private async align(firsts: Firsts, parked?: number): Promise<Rows | undefined> {
    for (let locked: number[] = []; ;) {
      const { rows, warning, mismatch, discard, lock, repeats } = await this.persist(locked, async (tx) => {
        const held = await this.offsets.lock(tx.sql, locked)
        await this.offsets.bind(tx.sql, [...firsts.values()][0]?.log ?? (await this.logOfBroker()))
        const result = await this.ask(held, firsts, parked)
        for (const row of result.store ?? []) {
          held.rows.set(row.partition, row)
        }
        await this.offsets.save(tx.sql, held)
        return { ...result, rows: held.rows }
      })
      this.expectsRepeats ||= Boolean(repeats)
      if (warning) {
        this.warn(warning)
      }
      if (mismatch) {
        throw new LeatError('offset_mismatch', mismatch)
      }
      if (!lock) {
        return discard ? undefined : rows
      }
      locked = lock
    }
  }

  private async logOfBroker(): Promise<string> {
    try {
      const signal = AbortSignal.any([this.signal, AbortSignal.timeout(alignTimeout)])
      return (await this.client.call('get', '/v1/log/identity', {}, { signal })).id
    } catch (error) {
      throw this.signal.aborted ? interrupted : new Outage(error, 'the broker to check the stored offsets')
    }
  }

  private async ask({ rows, locked }: Held, firsts: Firsts, parked?: number): Promise<Schemas['Alignment']> {
    const next = [...firsts].map(([partition, { offset, messageId }]) => ({ partition, offset, messageId }))
    const body = {
      offsets: used([...rows.values()]),
      locked: used(locked),
      next: used(next),
      generation: [...firsts.values()][0]?.generation,
      parked,
    }
    const input = { path: { name: this.stream, point: this.point }, body }
    try {
      const signal = AbortSignal.timeout(alignTimeout)
      return await abortable(this.client.call('post', '/v1/streams/{name}/points/{point}/align', input, { signal }), this.signal)
    } catch (error) {
      if (error instanceof LeatError && ['point_not_found', 'channel_not_found'].includes(error.code)) {
        return { discard: true } // the subscription handles a missing point or stream
      }
      throw this.signal.aborted ? interrupted : new Outage(error, 'the broker to check the stored offsets')
    }
  }

  private async handle(messages: StreamMessage<T>[], gate: Gate): Promise<void> {
    const batch = messages.filter((message) => !erased(message) && !this.stored.has(message))
    for (const source of new Set(batch.map(sourceOf))) {
      await this.project(
        batch.filter((message) => sourceOf(message) === source),
        gate,
      )
    }
  }

  /** Applies messages of one source, after a check if they may not follow the stored offsets. */
  private async project(batch: StreamMessage<T>[], gate: Gate): Promise<void> {
    for (let rest = batch; rest[0] && (await gate.awaitTurn(rest[0]));) {
      const firsts: Firsts = new Map([...rest].reverse().map((message) => [partitionOf(message), message]))
      const partitions = [...firsts.keys()]
      const work: Work<Applied<T> | undefined> = async (tx, spare) => {
        const held = await this.offsets.lock(tx.sql, partitions)
        const follows = [...firsts].every(([n, message]) => this.bases.get(n) === basisOf(message, held.rows))
        spare()
        return follows ? this.apply(tx, rest, held, gate) : undefined
      }
      const applied = await this.retry(partitions, () => this.attempt(work))
      if (applied) {
        for (const message of rest.slice(0, rest.length - applied.rest.length)) {
          this.stored.add(message)
        }
        rest = applied.rest
      }
      const rows = applied?.rows ?? (await this.align(firsts).catch((error) => Promise.reject(this.fail(error))))
      if (!rows) {
        this.bases.clear()
        return
      }
      for (const [n, message] of firsts) {
        this.bases.set(n, basisOf(message, rows))
      }
    }
  }

  /**
   * Calls the handler for the messages that are new to the read model, and stores their offsets. If a handler has committed, it
   * leaves the rest to a new transaction, where a failure cannot cost the offsets of what is already stored. It does the same
   * at the batch limit, at a shutdown, and if the point is paused or moved.
   */
  private async apply(tx: Transaction, batch: StreamMessage<T>[], held: Held, gate: Gate): Promise<Applied<T>> {
    const shared = (await tx.share()) as never
    const rest = batch.slice(0, this.limit.size)
    const later = batch.slice(this.limit.size)
    const fresh: StreamMessage<T>[] = []
    let passed = 0
    while (rest.length > 0 && !tx.committed && !gate.isPaused() && !gate.withdrawn.aborted && !this.signal.aborted) {
      const message = rest.shift() as StreamMessage<T>
      const { offset, messageId } = message
      const partition = partitionOf(message)
      const stored = held.rows.get(partition)
      if (gate.current(message) !== message) {
        // It was erased while the batch waited.
      } else if (!stored || offset > stored.offset) {
        fresh.push(message)
        held.rows.set(partition, { partition, offset, messageId })
      } else if (messageId <= stored.messageId) {
        passed++ // already applied: neither the offset nor the id is newer
      } else {
        const detail = 'The stream has other messages than those that were applied: rebuild the read model.'
        throw this.fail(new LeatError('offset_mismatch', detail))
      }
      if (fresh.length > 0 && !(this.takesBatches && rest.length > 0)) {
        this.handed.push(...fresh)
        await this.handler(shared, fresh.splice(0))
        if (rest.length > 0) {
          await turn()
        }
      }
    }
    await this.offsets.save(tx.sql, held)
    if (passed > 0 && !this.expectsRepeats) {
      const advice = `to rebuild, delete its offsets in ${this.offsets.table}`
      this.warn(`passed ${passed} messages that were applied before, or that the point gave up on; ${advice}`)
    }
    return { rows: held.rows, rest: [...rest, ...later] }
  }
}

const interrupted = Symbol('The runner ended while it waited.')

/** A projector runs several transactions at a time, and needs a new connection after an outage. */
export function poolOf(given: unknown): BuiltIn {
  const pool = Object(given)
  const adapter = adaptOrm(pool) ?? (typeof pool.connect === 'function' && !pool.connectionParameters && fromPool(pool))
  if (!adapter || adapter.inTransaction || adapter.single) {
    throw new TypeError(`A projection needs a pool, not a transaction or one connection: a Pool of node-postgres, ${accepted}.`)
  }
  return adapter
}

function partitionOf({ lease = '0' }: StreamMessage<unknown>): number {
  return Number.parseInt(lease, 10)
}

/** Names the connection of a message. Within one source and lease, the broker omits no message. */
function sourceOf({ epoch, generation, reader }: StreamMessage<unknown>): string {
  return [epoch, generation, reader].join()
}

function basisOf(message: StreamMessage<unknown>, rows: Rows): string {
  const applied = rows.get(partitionOf(message))
  const partitions = rows.get(-1)?.messageId
  return [sourceOf(message), message.lease, applied?.offset, applied?.messageId, partitions].join()
}
