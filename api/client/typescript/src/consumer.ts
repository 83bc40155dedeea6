import { type LeatError, refusal } from './error.js'
import { Reader } from './reader.js'
import type { Transport } from './transport.js'
import { type Received, received, type Schemas } from './types.js'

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
  /** Messages that the consumer may have in hand, up to 1000. Default: 20, or twice the concurrency. */
  prefetch?: number
  /** Such as 30s. The client extends it while a message is handled. Default: the lease of the queue. */
  lease?: string
  /** Only messages with these routing keys. */
  keys?: string[]
  /** Keeps all other consumers away. */
  exclusive?: boolean
  /** Gets messages only when all single consumers that came earlier have left. */
  single?: boolean
  /** Consumers with a higher one get messages first. */
  priority?: number
}

/**
 * A handler of a queue throws it to decide what happens to its message. After any other error the message is retried, and its
 * error class is the name of the error.
 */
export class Nack extends Error {
  override readonly name = 'Nack'
  readonly how: Pick<Schemas['NackFrame'], 'delay' | 'errorClass'> & { action?: Schemas['NackFrame']['action'] | 'release' }

  /**
   * @param reason for people. The log keeps it.
   * @param how what happens: retry (the default), deadLetter, discard, or release, which gives the message back and does not
   * count the attempt. delay is the time until the retry, such as 5s.
   */
  constructor(reason: string, how: Nack['how'] = {}) {
    super(reason)
    this.how = how
  }
}

type Settlement = Omit<Schemas['NackFrame'], 'type' | 'receipts'> & { type: 'ack' | 'nack' | 'release' }

const ack: Settlement = { type: 'ack' }
const release: Settlement = { type: 'release' }
const grace = 10_000
const mostReceipts = 500 // in a frame
const settling = 1 // the id of settlements; extensions have none

/** A message that this connection has, and has not settled. */
interface Held<T> {
  message: Delivery<T>
  lost: AbortController
}

export class Consumer<T> extends Reader<Schemas['ConsumingFrame'], Schemas['DeliveriesFrame'] | Schemas['SettledFrame']> {
  private readonly held = new Map<string, Held<T>>()
  private waiting: Held<T>[] = []
  private readonly running = new Map<Held<T>, Promise<void>>()
  /** What the broker has not confirmed, by receipt. */
  private readonly settlements = new Map<string, Settlement>()
  private fifo = false
  private stopped = false
  private extending?: ReturnType<typeof setInterval>
  private patience?: ReturnType<typeof setTimeout>

  constructor(
    client: Transport,
    queue: string,
    private readonly handler: (message: Delivery<T>, signal: AbortSignal) => unknown,
    private readonly options: ConsumeOptions,
  ) {
    super(client, '/v1/queues/{name}/consume', queue, 'consuming')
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
      clearTimeout(this.patience)
    }
  }

  private stop(): void {
    this.stopped = true
    this.patience = setTimeout(() => this.abort(), grace)
    if (this.running.size === 0) {
      this.end()
    }
  }

  protected override query() {
    const { signal: _, concurrency = 1, prefetch = Math.min(Math.max(20, 2 * concurrency), 1000), keys, ...others } = this.options
    return { consumer: this.client.options.name, prefetch, routingKeys: keys, ...others }
  }

  protected override begin(frame: Schemas['ConsumingFrame']): void {
    this.fifo = frame.mode === 'fifo'
    this.extending = setInterval(() => this.extend(), milliseconds(frame.lease) / 3) // so there are two more chances
  }

  protected override lose(): void {
    this.drop()
    for (const [receipt, how] of this.settlements) {
      if (how !== ack) {
        this.settlements.delete(receipt)
      }
    }
  }

  /** Forgets all messages, because the broker releases those of a lost connection. Only an ack may still be in time. */
  private drop(): void {
    clearInterval(this.extending)
    this.waiting = []
    this.held.clear()
    this.abort()
  }

  private abort(): void {
    for (const { lost } of this.running.keys()) {
      lost.abort()
    }
  }

  protected override hear(frame: Schemas['DeliveriesFrame'] | Schemas['SettledFrame'] | Schemas['ErrorFrame']): void {
    switch (frame.type) {
      case 'deliveries':
        for (const delivery of frame.deliveries) {
          const held = { message: received<T, Schemas['Delivery']>(delivery), lost: new AbortController() }
          this.held.set(delivery.receipt, held)
          this.waiting.push(held)
        }
        this.start()
        break
      case 'settled':
        frame.id === settling ? this.settled(frame) : this.extended(frame)
        break
      case 'error':
        if (frame.id === settling) {
          this.refused(refusal(frame.problem))
        }
    }
  }

  /** Gives waiting messages to the handler, as many as it takes at the same time. */
  private start(): void {
    while (!this.stopped && this.running.size < (this.options.concurrency ?? 1)) {
      const busy = new Set(this.fifo ? Array.from(this.running.keys(), ({ message }) => message.key) : [])
      const next = this.waiting.findIndex(({ message }) => !busy.has(message.key))
      const [held] = next < 0 ? [] : this.waiting.splice(next, 1)
      if (!held) {
        return
      }
      this.running.set(held, this.handle(held))
    }
  }

  private async handle(held: Held<T>): Promise<void> {
    let how = ack
    try {
      await undefined // start comes first
      await this.handler(held.message, held.lost.signal)
    } catch (error) {
      how = held.lost.signal.aborted ? release : this.failed(held, error)
    }
    this.running.delete(held)
    this.settle(held, how)
    if (this.stopped && this.running.size === 0) {
      this.end()
    }
    this.start()
  }

  private failed({ message }: Held<T>, error: unknown): Settlement {
    if (error instanceof Nack) {
      const { action, ...how } = error.how
      return action === 'release' ? release : { type: 'nack', action, ...how, reason: reason(error.message) }
    }
    this.client.warn(`${this.name}: message ${message.messageId} was not handled:`, error)
    return error instanceof Error
      ? { type: 'nack', reason: reason(error.message), errorClass: error.name }
      : { type: 'nack', reason: reason(String(error)) }
  }

  private settle(held: Held<T>, how: Settlement): void {
    const { receipt, key } = held.message
    if (how !== ack) {
      if (this.held.get(receipt) !== held) {
        return // another consumer may have the message
      }
      if (this.fifo) {
        // Later messages of the routing key must not overtake it.
        this.waiting = this.waiting.filter(
          ({ message }) => message.key !== key || !this.settlements.set(message.receipt, release),
        )
      }
    }
    this.settlements.set(receipt, how)
    this.tell()
  }

  protected override report() {
    const [how] = this.settlements.values()
    if (!how) {
      return
    }
    const receipts = [...this.settlements].flatMap(([receipt, other]) => (other === how ? receipt : [])).slice(0, mostReceipts)
    this.reported = receipts
    return { frame: { ...how, id: settling, receipts }, answered: true }
  }

  private reported: string[] = []

  private settled({ failed }: Schemas['SettledFrame']): void {
    for (const { receipt, detail } of failed) {
      this.client.warn(`${this.name}: the message of ${receipt} was handled, but it comes again: ${detail}`)
    }
    this.forget()
  }

  private refused(error: LeatError): void {
    if (error.retryable || error.uncertain) {
      this.answered(error)
      return
    }
    this.client.warn(`${this.name}: messages were handled, but they come again: ${error.message}`)
    this.forget()
  }

  private forget(): void {
    for (const receipt of this.reported) {
      this.settlements.delete(receipt)
      this.held.delete(receipt)
    }
    this.answered()
  }

  private extend(): void {
    const receipts = [...this.held.keys()].filter((receipt) => !this.settlements.has(receipt))
    for (let i = 0; i < receipts.length; i += mostReceipts) {
      this.write({ type: 'extend', receipts: receipts.slice(i, i + mostReceipts) })
    }
  }

  private extended({ failed }: Schemas['SettledFrame']): void {
    for (const { receipt } of failed) {
      const held = this.held.get(receipt)
      if (held && !this.settlements.has(receipt)) {
        this.held.delete(receipt)
        this.waiting = this.waiting.filter((other) => other !== held)
        held.lost.abort()
      }
    }
  }
}

/** Cuts what the log would not keep. The broker takes no half of a surrogate pair. */
function reason(text: string): string {
  return text.slice(0, 4096).toWellFormed()
}

/** Reads a duration such as 1m30s. */
function milliseconds(duration: string): number {
  const units: Record<string, number> = { h: 3_600_000, m: 60_000, s: 1000, ms: 1, µs: 1e-3, ns: 1e-6 }
  return [...duration.matchAll(/([\d.]+)([a-zµ]+)/g)].reduce((sum, [, n, unit]) => sum + Number(n) * (units[unit ?? ''] ?? 0), 0)
}
