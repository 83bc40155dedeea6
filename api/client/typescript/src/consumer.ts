import { RetryBatches, shareEqualOutcomes } from './batch_retries.js'
import { type Decode, type DecodeOptions, decoding } from './decode.js'
import { milliseconds } from './duration.js'
import { type LeatError, refusal } from './error.js'
import {
  ack,
  BatchError,
  decisive,
  failureOf,
  isBatchError,
  Nack,
  release,
  type Settlement,
  Snooze,
  settlementOf,
} from './failure.js'
import { deliveryOf, type Held, messagesOf } from './held.js'
import { used } from './json.js'
import { opened, type Received, unopened } from './payload.js'
import { Reader, retryDelayMs } from './reader.js'
import type { Transport } from './transport.js'
import { turn } from './turns.js'
import type { Schemas } from './types.js'

/** A message of a queue. */
export type Delivery<T = unknown> = Received<Schemas['Delivery'], T>

export interface ConsumeOptions {
  /** Ends the consumer. Running handlers have 10 seconds to finish, until their signals abort. */
  signal?: AbortSignal
  /**
   * Messages that are handled at the same time. In a FIFO queue, those with the same routing key are still handled one after
   * another. Default: 1.
   */
  concurrency?: number
  /** The maximum number of unsettled messages, up to 1000. Default: 20, or twice the concurrency. */
  prefetch?: number
  /** Such as 30s. The client extends it while a message is handled. Default: the lease of the queue. */
  lease?: string
  /** Only messages with these routing keys. An empty list is an error. Default: any key. */
  keys?: string[]
  /** Keeps all other consumers away. */
  exclusive?: boolean
  /** Gets messages only when all single consumers that came earlier have left. */
  single?: boolean
  /** Consumers with a higher one get messages first. */
  priority?: number
  /**
   * Makes consumeBatches keep all retries in full batches, for a handler whose service limits its calls. A message that fails its
   * whole batch then makes dead letters of the others too, unless the handler throws a BatchError.
   */
  fullRetryBatches?: boolean
  /**
   * Makes consumeBatches pass each retry to the handler alone, so that a poison message costs the others only one attempt. Use it
   * if messages have little time for retries, as with a TTL. It cannot be combined with fullRetryBatches.
   */
  isolateRetries?: boolean
}

export interface BatchOptions {
  /** Messages that a handler gets at once, at most. Default: 100. */
  maxBatch?: number
}

/** Throws unless an option is a positive integer. */
export function atLeastOne(name: string, value: number): void {
  if (!(Number.isInteger(value) || value === Number.POSITIVE_INFINITY) || value < 1) {
    throw new RangeError(`${name} must be a whole number of at least 1, not ${value}.`)
  }
}

const grace = 10_000
const stallAfter = 100 // ms for which all handlers must be busy before deliveries, and so prefetching, pause
const maxReceipts = 500 // maximum receipts per frame
const maxFrames = 64 // maximum settlements that await their responses

type Frame = Schemas['DeliveriesFrame'] | Schemas['SettledFrame'] | Schemas['RevokedFrame'] | Schemas['HeartbeatFrame']

export class Consumer<T> extends Reader<Schemas['ConsumingFrame'], Frame> {
  private readonly held = new Map<string, Held<T>>()
  private waiting: Held<T>[] = []
  private readonly running = new Map<Held<T>, Promise<void>>()
  /** What the broker has not confirmed, by receipt. */
  private readonly settlements = new Map<string, Settlement>()
  /** By id: the messages of an extension without a response yet, and the end of their new leases. */
  private readonly extensions = new Map<number, { held: Held<T>[]; until: number }>()
  /** By id: the settlements that await their responses. */
  private readonly sent = new Map<number, { how: Settlement; receipts: string[] }>()
  /** Whether one of them is an ack. Further acks gather for the next frame meanwhile. */
  private acking = false
  /** Whether another settlement may be ready to be sent. */
  private sendable = false
  private lastId = 0
  private readonly decode?: Decode
  private handlers = 0
  private dispatching = false
  /** Whether the last handler that began needs to run alone. */
  private alone = false
  /** Receipts whose handlers have returned since the last working frame. */
  private finished: string[] = []
  private connected = false
  private lease = 0
  private expiry?: ReturnType<typeof setTimeout>
  /** The FIFO keys that failed in the latest delivery, more of which may come in later frames. */
  private latest = { delivery: '', failed: new Set<string>() }
  private fifo = false
  private stopped = false
  private extending?: ReturnType<typeof setInterval>
  private graceTimer?: ReturnType<typeof setTimeout>
  /** The pause state last sent on this connection. */
  private paused?: boolean
  /** Runs while all handlers are busy. */
  private stall?: ReturnType<typeof setTimeout>
  private stalled = false
  /** Whether prefetched messages are on their way back to the queue. */
  private returning = false
  private readonly retries: RetryBatches

  constructor(
    client: Transport,
    queue: string,
    private readonly handler: (messages: Delivery<T>[], signal: AbortSignal) => unknown,
    private readonly options: ConsumeOptions & DecodeOptions<T>,
    private readonly maxBatch: number,
  ) {
    super(client, '/v1/queues/{name}/consume', queue, 'consuming')
    atLeastOne('concurrency', options.concurrency ?? 1)
    atLeastOne('maxBatch', maxBatch)
    if (options.keys?.length === 0) {
      throw new RangeError('keys must not be empty: leave it out to consume messages with any key.')
    }
    this.decode = decoding(options.decode)
    this.retries = new RetryBatches(maxBatch, options, (text) => client.warn(`${queue}: ${text}`))
  }

  async run(): Promise<void> {
    const { signal } = this.options
    const stop = () => this.stop()
    signal?.addEventListener('abort', stop)
    if (signal?.aborted) {
      stop()
    }
    try {
      await this.connect()
    } finally {
      signal?.removeEventListener('abort', stop)
      this.stopped = true
      this.drop()
      await Promise.all(this.running.values())
      clearTimeout(this.graceTimer)
      this.logUnsettled()
    }
  }

  /** Logs the acks and nacks that are still unconfirmed when the consumer has ended. */
  private logUnsettled(): void {
    const receipts = [...this.settlements].filter(([, how]) => how.type !== 'release').map(([receipt]) => receipt)
    if (receipts.length > 0) {
      this.client.warn(
        `${this.name}: handled, but not settled: the consumer ended without the broker's confirmation, ` +
          `so the messages may be delivered again (receipts ${receipts.join(', ')})`,
      )
    }
  }

  private stop(): void {
    this.stopped = true
    this.graceTimer = setTimeout(() => this.abort(), grace)
    if (this.running.size === 0) {
      this.end()
    } else {
      this.releaseWaiting(() => true)
      this.tell()
    }
  }

  private refusesDeliveries(): boolean {
    return this.returning || this.stopped
  }

  protected override query() {
    const { signal, decode, fullRetryBatches, isolateRetries, concurrency = 1, keys, ...others } = this.options
    const { prefetch = Math.min(Math.max(20, 2 * concurrency * this.maxBatch), 1000) } = others
    return { consumer: this.client.options.name, routingKeys: keys, ...others, prefetch }
  }

  protected override changeLog(): void {
    this.drop()
    this.settlements.clear()
  }

  protected override begin(frame: Schemas['ConsumingFrame']): void {
    this.fifo = frame.mode === 'fifo'
    this.connected = true
    this.finished = []
    this.paused = undefined
    this.returning = false
    this.extensions.clear()
    this.sent.clear()
    this.acking = false
    this.sendable = true
    this.lease = milliseconds(frame.lease)
    this.extending = setInterval(() => this.extend(), this.lease / 3) // a third of the lease leaves time for two retries
    clearTimeout(this.expiry)
    // Report which messages are being handled, even if none are: any report makes the broker start a message's
    // processing timeout only when its handler starts.
    this.tellWorking([...this.held.values()].filter((held) => this.running.has(held)))
    this.extend()
  }

  /** If the broker has announced the end, the messages in handlers keep their leases, which the next connection extends. */
  protected override lose(error: LeatError): void {
    if (!this.connected) {
      return
    }
    this.connected = false
    if (error.problem) {
      clearInterval(this.extending)
      this.waiting = []
      for (const [receipt, held] of this.held) {
        if (!this.running.has(held)) {
          this.held.delete(receipt)
        }
      }
      this.expiry = setTimeout(() => this.drop(), (2 * this.lease) / 3)
    } else {
      this.drop()
    }
    for (const [receipt, how] of this.settlements) {
      if (how !== ack) {
        this.settlements.delete(receipt)
      }
    }
  }

  /** Forgets all messages, because the broker releases those of a lost connection. Only an ack may still be in time. */
  private drop(): void {
    clearInterval(this.extending)
    clearTimeout(this.expiry)
    this.waiting = []
    this.held.clear()
    this.abort()
  }

  private abort(): void {
    for (const { lost } of this.running.keys()) {
      lost?.abort()
    }
  }

  protected override hear(frame: Frame | Schemas['ErrorFrame']): void {
    switch (frame.type) {
      case 'deliveries':
        this.delivered(frame)
        break
      case 'settled':
        this.sent.has(frame.id) ? this.settled(frame) : this.extended(frame)
        break
      case 'revoked':
        this.revoke(frame.receipts)
        this.start()
        break
      case 'heartbeat':
        if (frame.paused) {
          this.returnWaiting()
        }
        break
      case 'error':
        this.refused(frame.id ?? 0, refusal(frame.problem))
    }
  }

  private delivered({ deliveries }: Schemas['DeliveriesFrame']): void {
    const now = Date.now()
    const all = deliveries.map((delivery) => ({
      // Part of the lease may be used up, if the network or a suspended process delayed the frame.
      until: Math.min(now + this.lease, Date.parse(delivery.leaseUntil)),
      message: unopened<T, Schemas['Delivery']>(delivery),
      received: performance.now(),
    }))
    for (const held of all) {
      this.held.set(held.message.receipt, held)
      this.accept(held)
    }
    this.renew(all.filter(({ until }) => until < now + this.lease / 2))
    this.tell()
    this.start()
  }

  private accept(held: Held<T>): void {
    const { receipt, key } = held.message
    if (deliveryOf(receipt) !== this.latest.delivery) {
      this.latest = { delivery: deliveryOf(receipt), failed: new Set() }
    }
    if (this.latest.failed.has(key) || this.refusesDeliveries()) {
      this.release(held)
    } else {
      this.waiting.push(held)
    }
  }

  /** Releases a message that no handler has started. */
  private release(held: Held<T>): void {
    this.settlements.set(held.message.receipt, release)
    this.sendable = true
    this.blockKey(held)
  }

  /** Releases the waiting messages that match. */
  private releaseWaiting(match: (message: Delivery<T>) => boolean): void {
    const { waiting } = this
    this.waiting = []
    for (const held of waiting) {
      match(held.message) ? this.release(held) : this.waiting.push(held)
    }
  }

  /** Releases all waiting messages, and refuses deliveries until they are back in the queue, to preserve their order. */
  private returnWaiting(): void {
    this.returning ||= this.waiting.length > 0
    this.releaseWaiting(() => true)
    this.tell()
  }

  /** Keeps later frames of a FIFO delivery from overtaking a message that comes again. */
  private blockKey({ message }: Held<T>): void {
    if (this.fifo && deliveryOf(message.receipt) === this.latest.delivery) {
      this.latest.failed.add(message.key)
    }
  }

  private start(): void {
    if (!this.dispatching) {
      void this.dispatch()
    }
  }

  /** Dispatches waiting messages to the handler, up to the concurrency limit. */
  private async dispatch(): Promise<void> {
    this.dispatching = true
    while (this.waiting.length > 0 && !this.stopped && !this.full()) {
      await turn()
      const batch = this.stopped ? [] : this.nextBatch()
      if (batch.length === 0) {
        break
      }
      this.handlers++
      const handled = this.handle(batch)
      for (const held of batch) {
        this.running.set(held, handled)
      }
      await undefined // let the handler begin, so that its time counts for the next turn
    }
    this.dispatching = false
    if (this.full()) {
      this.stall ??= setTimeout(() => {
        this.stalled = true
        this.tell()
      }, stallAfter)
    }
  }

  private full(): boolean {
    return this.handlers >= (this.options.concurrency ?? 1) || (this.alone && this.handlers > 0)
  }

  /** Removes the next batch from the waiting messages. */
  private nextBatch(): Held<T>[] {
    // Skip a message if a running handler has the same routing key (FIFO) or the same message id. The latter happens
    // when a lost lease causes a redelivery while the first handler is still running.
    const lane = ({ message }: Held<T>) => (this.fifo ? message.key : message.messageId)
    const busy = new Set(Array.from(this.running.keys(), lane))
    const batch: Held<T>[] = []
    let most = this.maxBatch
    for (const held of this.waiting) {
      if (busy.has(lane(held))) {
        continue
      }
      most = Math.min(most, held.message.alone ? 1 : this.retries.limit(held.message))
      if (held.until <= Date.now() || batch.length >= most || (held.message.alone && this.handlers > 0)) {
        break
      }
      this.alone = held.message.alone ?? false
      if (batch.push(held) >= most) {
        break
      }
    }
    for (const held of batch) {
      this.waiting.splice(this.waiting.indexOf(held), 1)
    }
    return batch
  }

  private async handle(batch: Held<T>[]): Promise<void> {
    const lost = new AbortController()
    for (const held of batch) {
      held.lost = lost
    }
    const outcomes = new Map<Held<T>, Settlement>()
    let given = batch
    try {
      await undefined // yield, so that the batch counts as running before the handler does
      if (this.stopped) {
        lost.abort() // releases the batch, as for a handler that was cancelled
        throw lost.signal.reason
      }
      this.tellWorking(batch)
      for (const { message } of batch) {
        opened(message, this.client.options.bigints)
      }
      if (this.decode) {
        given = await this.decodeAll(batch, this.decode, outcomes)
      }
      if (given.length > 0) {
        await this.handler(messagesOf(given), lost.signal)
        this.retries.succeeded(messagesOf(given))
      }
    } catch (error) {
      for (const [i, held] of given.entries()) {
        outcomes.set(held, this.outcome(held, error, i))
      }
      if (isBatchError(error)) {
        this.retries.succeeded(messagesOf(given))
      } else if (given.some((held) => outcomes.get(held)?.type === 'nack')) {
        this.retries.failed(messagesOf(given))
      }
    }
    if (this.options.fullRetryBatches) {
      shareEqualOutcomes(outcomes)
    }
    this.handlers--
    clearTimeout(this.stall)
    this.stall = undefined
    this.stalled = false
    for (const held of batch) {
      this.running.delete(held)
      this.settle(held, outcomes.get(held) ?? ack)
      this.finished.push(held.message.receipt)
    }
    this.tell()
    if (this.stopped && this.running.size === 0) {
      this.end()
    }
    this.start()
  }

  /** Decodes the payloads of a batch, and returns the messages for the handler. The others get their outcomes. */
  private async decodeAll(batch: Held<T>[], decode: Decode, outcomes: Map<Held<T>, Settlement>): Promise<Held<T>[]> {
    const failedKeys = new Set<string>()
    for (const held of batch) {
      const { key, messageId } = held.message
      if (this.fifo && failedKeys.has(key)) {
        outcomes.set(held, release) // it must not overtake the refused one
        continue
      }
      try {
        held.message = await decode(held.message)
      } catch (error) {
        const how = settlementOf(error)
        if (error instanceof Nack) {
          outcomes.set(held, how)
        } else {
          this.client.warn(`${this.name}: message ${messageId} becomes a dead letter: ${how.reason}`)
          outcomes.set(held, { ...how, action: 'deadLetter' })
        }
        failedKeys.add(key)
      }
    }
    return batch.filter((held) => !outcomes.has(held))
  }

  /** Reports the messages in handlers, so that a crash counts an attempt only for them. */
  private tellWorking(batch: Held<T>[]): void {
    this.write({ type: 'working', started: used(batch.map(({ message }) => message.receipt)), finished: used(this.finished) })
    this.finished = []
  }

  /** Returns the settlement for message number i of a handler that has thrown. */
  private outcome({ message, lost }: Held<T>, thrown: unknown, i: number): Settlement {
    try {
      const batch = decisive(thrown)
      const separate = batch instanceof BatchError && i < batch.results.length
      const error = separate ? batch.results[i] : thrown
      if (separate && (error === undefined || error === null)) {
        return ack
      }
      if (lost?.signal.aborted && !(decisive(error) instanceof Snooze)) {
        return release
      }
      if (!(decisive(error) instanceof Nack)) {
        this.client.warn(`${this.name}: message ${message.messageId} was not handled:`, error)
      }
      return settlementOf(error)
    } catch (error) {
      return failureOf(error) // inspecting the error can throw, as for a revoked Proxy
    }
  }

  private settle(held: Held<T>, how: Settlement): void {
    const { receipt, key, log } = held.message
    if (log !== this.log) {
      return // in the present log, its receipt may name another message
    }
    if (how !== ack) {
      if (this.held.get(receipt) !== held) {
        return // the lease was lost, so another consumer may have the message
      }
      if (this.fifo) {
        // This message was not acked, so keep later messages of its routing key from overtaking it.
        this.blockKey(held)
        this.releaseWaiting((message) => message.key === key)
      }
    }
    this.settlements.set(receipt, how)
    this.sendable ||= how !== ack || !this.acking
  }

  protected override report() {
    this.returning &&= [...this.settlements.values()].includes(release)
    const paused = this.stalled || this.refusesDeliveries()
    if (this.paused !== paused) {
      this.paused = paused
      return { frame: { type: 'flow', paused }, responded: false }
    }
    const next = this.sendable && this.sent.size < maxFrames ? this.nextSettlement() : undefined
    if (!next) {
      this.sendable = false
      return
    }
    this.sent.set(++this.lastId, next)
    this.acking ||= next.how === ack
    // Settlements do not wait for each other, so that they can share a commit.
    return { frame: { ...next.how, id: this.lastId, receipts: next.receipts }, responded: false }
  }

  protected override unconfirmed(): boolean {
    return this.sent.size > 0
  }

  private sentReceipts(): Set<string> {
    return new Set([...this.sent.values()].flatMap(({ receipts }) => receipts))
  }

  /** Returns the first settlement that may be sent now, with all receipts that share it. */
  private nextSettlement(): { how: Settlement; receipts: string[] } | undefined {
    const sent = this.sentReceipts()
    const behindAcks = this.fifo ? this.nacksBehindAcks() : undefined
    let next: { how: Settlement; receipts: string[] } | undefined
    for (const [receipt, how] of this.settlements) {
      const waits = how === ack ? this.acking : behindAcks?.has(how)
      if (!waits && !sent.has(receipt)) {
        next ??= { how, receipts: [] }
        if (how === next.how && next.receipts.push(receipt) === maxReceipts) {
          break
        }
      }
    }
    return next
  }

  /**
   * Returns the nacks that have to wait for an earlier ack of one of their FIFO keys. If a nack overtook the ack, that would
   * reset the failures that the key's circuit counts.
   */
  private nacksBehindAcks(): Set<Settlement> {
    const ackedKeys = new Set<string>()
    const nacks = new Set<Settlement>()
    for (const [receipt, how] of this.settlements) {
      const key = this.held.get(receipt)?.message.key
      if (key === undefined) {
        continue
      }
      if (how === ack) {
        ackedKeys.add(key)
      } else if (how.type === 'nack' && ackedKeys.has(key)) {
        nacks.add(how)
      }
    }
    return nacks
  }

  private settled({ id, failed }: Schemas['SettledFrame']): void {
    for (const { receipt, detail } of failed) {
      this.client.warn(`${this.name}: the message of ${receipt} was handled, but not settled: ${detail}`)
    }
    this.forget(id)
  }

  private refused(id: number, error: LeatError): void {
    const { how, receipts = [] } = this.sent.get(id) ?? {}
    if (!how) {
      this.extensions.delete(id)
    } else if (error.retryable || error.uncertain) {
      setTimeout(() => this.endFrame(id), retryDelayMs)
    } else if (how.action || how.delay) {
      // The broker rejected the action or delay that the handler asked for. Send a plain nack, so that the failure
      // still counts.
      const failure: Settlement = { type: 'nack', reason: `${how.reason ?? 'snoozed'} (${error.message})`, errorClass: 'Nack' }
      for (const receipt of receipts) {
        this.settlements.set(receipt, failure)
      }
      this.endFrame(id)
    } else {
      this.client.warn(`${this.name}: messages were handled, but they may come again: ${error.message}`)
      this.forget(id)
    }
  }

  private forget(id: number): void {
    for (const receipt of this.sent.get(id)?.receipts ?? []) {
      this.settlements.delete(receipt)
      this.held.delete(receipt)
    }
    this.endFrame(id)
  }

  /** Ends the wait for a response. The settlements that the frame has left unconfirmed are sent again. */
  private endFrame(id: number): void {
    this.acking &&= this.sent.get(id)?.how !== ack
    this.sent.delete(id)
    this.sendable = true
    this.tell()
  }

  private extend(): void {
    // If a message has waited a whole lease period, release it to other consumers.
    if (this.waiting.some(({ received }) => performance.now() - received >= this.lease)) {
      this.returnWaiting()
    }
    // Messages whose settlements are still queued need their leases extended too.
    const sent = this.sentReceipts()
    const needed = (receipt: string) => !sent.has(receipt) && this.settlements.get(receipt) !== release
    this.renew([...this.held.values()].filter(({ message }) => needed(message.receipt)))
  }

  private renew(all: Held<T>[]): void {
    for (let i = 0; i < all.length; i += maxReceipts) {
      const held = all.slice(i, i + maxReceipts)
      this.extensions.set(++this.lastId, { held, until: Date.now() + this.lease })
      this.write({ type: 'extend', id: this.lastId, receipts: held.map(({ message }) => message.receipt) })
    }
  }

  private extended({ id, failed }: Schemas['SettledFrame']): void {
    const { held = [], until = 0 } = this.extensions.get(id) ?? {}
    this.extensions.delete(id)
    // already_settled need not mean a lost lease: the handler may have acked its own message in a transaction.
    const lost = failed.filter(({ receipt, code }) => !(code === 'already_settled' && this.held.get(receipt)?.lost))
    this.revoke(lost.map(({ receipt }) => receipt))
    for (const one of held) {
      one.until = until
    }
    this.start()
  }

  /** Gives up messages that this connection has lost. In a FIFO queue, those behind them must not overtake. */
  private revoke(receipts: string[]): void {
    const lane = ({ receipt, key }: Delivery<T>) => `${deliveryOf(receipt)}:${key}`
    const broken = new Set<string>()
    for (const receipt of receipts) {
      const held = this.held.get(receipt)
      if (held && !this.settlements.has(receipt)) {
        this.held.delete(receipt)
        this.blockKey(held)
        broken.add(lane(held.message))
        held.lost?.abort()
      }
    }
    if (broken.size > 0) {
      this.waiting = this.waiting.filter(({ message }) => this.held.has(message.receipt))
      this.releaseWaiting((message) => this.fifo && broken.has(lane(message)))
      this.tell()
    }
  }
}
