import { atLeastOne } from './consumer.js'
import { LeatError, refusal } from './error.js'
import { Finished } from './finished.js'
import { endedInBatch, type Gate } from './gate.js'
import { opened, type Received, unopened } from './payload.js'
import { Reader } from './reader.js'
import type { Transport } from './transport.js'
import { turn } from './turns.js'
import type { Schemas } from './types.js'

/**
 * A message of a stream. The epoch belongs to its offset. The generation is that of the replication point at the delivery: a
 * commit that names it cannot undo a reset. A commit that names the reader fails once another one has taken over the point.
 */
export type StreamMessage<T = unknown> = Received<Schemas['StreamMessage'], T> & {
  epoch: number
  generation?: number
  reader?: string
  stream?: string
}

export interface SubscribeOptions {
  /** Ends the subscription after the message that is being handled. */
  signal?: AbortSignal
  /** The replication point that stores this consumer's offset. After a crash, uncommitted messages are redelivered. */
  point?: string
  /** Where to begin: earliest, latest, an offset or a time. An existing point takes precedence. Default: earliest with a point, else latest. */
  from?: string | number
  /** The epoch of the offset in from. If the stream has another one, it is refused. */
  epoch?: number
  /** A pattern of routing keys, such as fx.*. The members of a group must have the same one. */
  key?: string
  /** More than 1 makes this subscription a member of a group, which shares the stream by routing key. */
  partitions?: number
  /** The name of this subscription at the point. Default: a random one. */
  member?: string
  /** If false, only explicit calls of commit move the point. Default: true. */
  autoCommit?: boolean
  /**
   * Applies the failure policy of the point to exceptions: the handler gets the message again after a backoff, until the point
   * parks it or stops. Only the latter ends the subscription. A new subscription gets one try at the message at which the point has
   * stopped, and waits if that fails.
   */
  reportFailures?: boolean
  /** The broker sends no more while this many bytes of messages wait for the handler. One message always fits. Default: 4 MiB. */
  windowBytes?: number
  /** @internal Gets the error that ends the subscription at once, even while the handler is running. */
  onError?: (error: unknown) => void
}

const window = 1000 // maximum of received but unhandled messages
const defaultWindowBytes = 4 << 20 // V8 lets its heap grow to several times what is in use
const ackGap = 5 // minimum ms between acks, so that a busy subscription sends one for many messages

/** A received message, or an offset that marks progress past filtered-out messages. */
interface Item<T> {
  message?: StreamMessage<T>
  /** Of a partition, in a group. Without a group, it is ''. */
  lease: string
  /** The offset after it. */
  next: number
  /** Marks the item as obsolete once the point is reset or a group member reconnects. */
  era: number
  /** Whether it was left unhandled because it is no longer this reader's. */
  givenUp?: boolean
}

/** Yields batches. One counts as handled when the loop asks for the next. */
export async function* subscribe<T>(
  client: Transport,
  stream: string,
  options: SubscribeOptions,
  maxBatch: number,
): AsyncGenerator<{ messages: StreamMessage<T>[]; gate: Gate }, void, void> {
  const subscription = new Subscription<T>(client, stream, options)
  const ended = subscription.run()
  ended.catch((error) => options.onError?.(error)) // the error is rethrown when the loop ends
  try {
    for (let batch = await subscription.next(maxBatch); batch.length > 0; batch = await subscription.next(maxBatch)) {
      const messages = batch.map(({ message }) => opened(message as StreamMessage<T>, client.options.bigints))
      yield { messages, gate: subscription.gate() }
      subscription.finish()
    }
  } finally {
    subscription.leave()
    await ended
  }
}

type Frame = Schemas['MessagesFrame' | 'HeartbeatFrame' | 'CommittedFrame' | 'AssignedFrame' | 'ErasedFrame']

class Subscription<T> extends Reader<Schemas['SubscribedFrame'], Frame> {
  private items: Item<T>[] = []
  private running: Item<T>[] = []
  /** By id: the messages of the running batch that were erased after it had begun. */
  private readonly erased = new Map<number, StreamMessage<T>>()
  private readonly finishedMessages = new Finished()
  /** The lost leases whose handovers the broker waits for. */
  private leaving: string[] = []
  private readonly windowBytes: number
  /** Whether bytes have filled the window of this connection, so that acks cannot wait for a number of messages. */
  private windowFull = false
  /** Whether the broker may wait for an ack before it goes on, at a held message. */
  private holdsKeys = false
  /** With reportFailures: the partitions of which it has received messages. */
  private readonly had = new Set<number>()
  private wake = () => {}
  /** Called when the buffer is empty. */
  private drained = () => {}
  private finished = false
  private left = false
  private era = 0
  /** Aborts at the end of the era. */
  private withdrawal = new AbortController()
  private epoch = 0
  /** Of the point. */
  private generation?: number
  private partitionCount?: number
  /** The first generation with this number of partitions. */
  private splitAt = 0
  private reader?: string
  private paused?: string
  private standby = false
  private member?: string
  /** Of a member of a group. */
  private leases?: string[]
  /** By lease: the offset before which everything was handled. */
  private readonly done = new Map<string, number>()
  /** By lease: the offset last reported on this connection. */
  private told = new Map<string, number>()
  /** Set while auto-commit is on: the value of this.told when the connection began. */
  private auto?: Map<string, number>
  /** Throttles acks. Unlike setTimeout, it also ends under the fake timers of a test. */
  private resting?: AbortSignal
  private reported = { lease: '', next: 0 }
  /** The offset after the last received message, without a group. */
  private received = 0
  /** The offset that this connection has reached. */
  private seen = 0
  private committed = 0
  private moved = false
  private marked = 0

  constructor(
    client: Transport,
    stream: string,
    private readonly options: SubscribeOptions,
  ) {
    super(client, '/v1/streams/{name}/subscribe', stream, 'subscribed')
    this.member = options.member
    this.windowBytes = options.windowBytes ?? defaultWindowBytes
    atLeastOne('windowBytes', this.windowBytes)
  }

  async run(): Promise<void> {
    const { signal } = this.options
    const wake = () => this.wake()
    signal?.addEventListener('abort', wake)
    try {
      await this.connect()
    } finally {
      signal?.removeEventListener('abort', wake)
      this.finished = true
      this.discard()
    }
  }

  /** Returns the next messages, or none at the end. */
  async next(most: number): Promise<Item<T>[]> {
    for (let admitted = false; !this.finished && !this.options.signal?.aborted;) {
      this.passFinished()
      let n = 0
      while (n < most && this.items[n]?.message) {
        n++
      }
      const wait: Promise<void> | undefined = n > 0 && !admitted ? turn() : undefined
      admitted = wait !== undefined
      if (wait) {
        await wait // the buffer may change meanwhile, so look again
      } else if (n > 0 && this.paused) {
        await this.changed()
      } else if (n > 0) {
        this.running = n === 1 ? [this.items.shift() as Item<T>] : this.items.splice(0, n) // splice moves all the others
        return this.running
      } else if (this.items.length > 0) {
        this.handled(this.items.splice(0, 1))
      } else {
        this.drained()
        await this.changed()
      }
    }
    return []
  }

  /** Counts the next messages as handled if that has happened under an earlier lease. */
  private passFinished(): void {
    let n = 0
    for (const { message } of this.items) {
      if (!message || !this.finishedMessages.has(message)) {
        break
      }
      n++
    }
    if (n > 0) {
      this.handled(this.items.splice(0, n))
    }
  }

  private changed(): Promise<void> {
    return new Promise((resolve) => {
      this.wake = resolve
    })
  }

  /** Returns the gate of the running batch. */
  gate(): Gate {
    const withdrawn = this.withdrawal.signal
    return {
      withdrawn,
      isPaused: () => Boolean(this.paused),
      awaitTurn: ({ offset }) => this.awaitTurn(offset, withdrawn),
      giveUp: ({ offset }) => this.giveUp(offset),
      current: <M extends { messageId: number }>(message: M) => (this.erased.get(message.messageId) as M | undefined) ?? message,
    }
  }

  private async awaitTurn(offset: number, withdrawn: AbortSignal): Promise<boolean> {
    while ((this.paused || this.options.signal?.aborted) && !withdrawn.aborted) {
      const finished = this.running.findIndex(({ message }) => message?.offset === offset)
      if (finished > 0) {
        this.handled(this.running.splice(0, finished))
      }
      if (this.options.signal?.aborted) {
        throw endedInBatch
      }
      await this.changed()
    }
    if (withdrawn.aborted) {
      this.giveUp(offset)
    }
    return !withdrawn.aborted
  }

  private giveUp(offset: number): void {
    for (const item of this.running) {
      item.givenUp ||= item.next > offset
    }
  }

  /** Ends the running batch. */
  finish(): void {
    this.erased.clear()
    this.handled(this.running.splice(0))
  }

  private handled(items: Item<T>[]): void {
    for (const { message, lease, next, era, givenUp } of items) {
      if (message && !givenUp) {
        this.finishedMessages.add(message)
      }
      if (era === this.era) {
        this.done.set(lease, next)
      }
    }
    this.tell()
  }

  leave(): void {
    this.resting = undefined
    this.told = this.auto ?? this.told // resend the last auto-commit as an explicit commit, which the broker confirms
    this.auto = undefined
    this.left = true
    this.end()
  }

  protected override query() {
    const { point, from = point ? 'earliest' : undefined, key, partitions, epoch } = this.options
    // On reconnect, resume after the last received message. A replication point overrides that offset, which then only
    // lets the broker detect messages lost in a database restore.
    const place = this.epoch ? { epoch: this.epoch, from: this.received, reader: this.reader, log: this.log } : { epoch, from }
    const { member, windowBytes } = this
    return { point, key, partitions, member, window, windowBytes, handover: point ? true : undefined, ...place }
  }

  /** Without a point, a new connection continues after the buffer, so each one would add a window to it. */
  protected override ready(): Promise<void> | undefined {
    if (this.options.point || this.items.length === 0) {
      return
    }
    return new Promise((resolve) => {
      this.drained = resolve
    })
  }

  protected override begin(frame: Schemas['SubscribedFrame']): void {
    const { epoch, next, leases, member, resumed, generation } = frame
    const first = this.epoch === 0
    const { point } = this.options
    if (!first && this.leases && !resumed) {
      throw new LeatError('point_not_found', `The point ${point} was deleted.`)
    }
    if (resumed && this.generation && generation !== this.generation) {
      this.moved = true // the point was reset while this client was disconnected
    }
    if (this.paused || frame.paused) {
      this.moved = true // the broker reports erasures only for the messages of this connection
    }
    this.generation = generation
    if (frame.partitionCount !== this.partitionCount) {
      this.partitionCount = frame.partitionCount
      this.splitAt = generation ?? 0
    }
    this.reader = frame.reader
    this.notePause(frame.paused)
    this.epoch = epoch
    this.member = member
    this.leases = leases ?? undefined
    this.noteRole()
    this.seen = next
    this.told.clear()
    this.windowFull = false
    this.holdsKeys = frame.holdKeys ?? false
    this.leaving = []
    if (first || this.leases || this.moved || next < this.committed) {
      // The buffered messages are obsolete: reassigned, skipped by the reset, or about to be redelivered.
      this.discard()
      this.received = next
      this.committed = 0
      this.moved = false
    }
    if (!this.leases) {
      this.told.set('', next)
    }
    this.auto = this.commits && !this.left ? new Map(this.told) : undefined
    if (this.auto) {
      this.write({ type: 'autoCommit' })
    }
    if (frame.point) {
      this.write({ type: 'acceptErased' })
    }
    if (frame.tries && this.options.reportFailures) {
      this.write({ type: 'acceptTry', had: [...this.had] })
    }
    this.accept([], next)
  }

  /** Gives up the messages received so far: none is started, retried or committed any more. */
  private discard(): void {
    this.era++
    this.withdrawal.abort()
    this.withdrawal = new AbortController()
    this.wake()
    this.items = []
    this.done.clear()
  }

  private noteRole(): void {
    const { point } = this.options
    const standby = this.leases?.length === 0
    if (standby && !this.standby) {
      this.client.warn(`${this.name}: waiting as a standby, because another reader has the point ${point}`)
    } else if (this.standby && !standby) {
      this.client.warn(`${this.name}: this reader of the point ${point} is now active`)
    }
    this.standby = standby
  }

  private notePause(reason?: string): void {
    if (reason && reason !== this.paused) {
      this.client.warn(`${this.name}: waiting, because the point ${this.options.point} is paused: ${reason}`)
    }
    this.paused = reason
  }

  protected override lose(error: LeatError): void {
    this.moved ||= error.code === 'point_moved'
    if (this.leases || this.moved) {
      this.discard() // another member may get the partitions at any moment now
    }
  }

  protected override hear(frame: Frame | Schemas['ErrorFrame']): void {
    switch (frame.type) {
      case 'messages':
        this.accept(frame.messages, frame.next)
        break
      case 'heartbeat':
        this.windowFull ||= frame.windowFull ?? false
        if (frame.trying) {
          this.client.warn(`${this.name}: trying the message at which the point ${this.options.point} has stopped`)
        }
        this.notePause(frame.paused)
        this.accept([], frame.next as number)
        break
      case 'erased':
        this.replace(frame.messages)
        break
      case 'assigned':
        this.leaving.push(...(this.leases ?? []).filter((lease) => !frame.leases.includes(lease)))
        this.leases = frame.leases
        this.noteRole()
        this.items = this.items.filter(({ lease }) => frame.leases.includes(lease))
        this.tell()
        break
      case 'committed':
        this.confirm()
        break
      case 'error':
        // Ignore a rejected ack for a partition that was just reassigned: the handover frame carries its offset anyway.
        if (frame.offset !== undefined && (!this.commits || this.reports(frame.lease ?? '', frame.offset))) {
          this.refused(refusal(frame.problem))
        }
    }
  }

  private accept(messages: Schemas['StreamMessage'][], next: number): void {
    const { era, epoch, generation, reader, name: stream } = this
    const place = generation ? { stream, epoch, generation, ...(reader && { reader }) } : { stream, epoch }
    for (const wire of messages) {
      const { offset, lease = '' } = wire
      if (this.options.reportFailures) {
        this.had.add(Number.parseInt(lease || '0', 10))
      }
      if (!this.leases && offset < this.received) {
        continue // already buffered or handled
      }
      this.received = Math.max(this.received, offset + 1)
      const message = Object.assign(unopened<T, Schemas['StreamMessage']>(wire), place)
      this.items.push({ message, lease, next: offset + 1, era })
      if (this.leases && this.partitionCount === 1) {
        this.finishedMessages.receive(message)
      }
    }
    this.seen = next
    if (!this.leases && next > this.received) {
      this.received = next
      this.items.push({ lease: '', next, era })
    } else if (this.leases && this.options.key && Date.now() > this.marked + 1000) {
      // The client must commit past the messages that its key pattern filters out.
      this.marked = Date.now()
      this.items.push(...this.leases.map((lease) => ({ lease, next, era })))
    }
    this.wake()
    this.tell()
  }

  /** Replaces buffered messages with their erased form. Each keeps its place, so none is skipped or repeated. */
  private replace(messages: Schemas['StreamMessage'][]): void {
    const erased = new Map(messages.map((wire) => [wire.messageId, wire]))
    for (const item of [...this.running, ...this.items]) {
      const wire = item.message && erased.get(item.message.messageId)
      if (!item.message || !wire) {
        continue
      }
      const { stream, epoch, generation, reader, lease } = item.message
      const place = { stream, epoch, generation, ...(reader && { reader }), ...(lease && { lease }) }
      item.message = Object.assign(unopened<T, Schemas['StreamMessage']>(wire), place)
      if (this.running.includes(item)) {
        this.erased.set(wire.messageId, opened(item.message))
      }
    }
  }

  private get commits(): boolean {
    return Boolean(this.options.point) && this.options.autoCommit !== false
  }

  /** Gives up a lost partition on which the handler does not work. */
  private handOver(): object | undefined {
    const partition = (lease: string) => lease.split(':')[0]
    // A message from before a split may be in any partition now.
    const isIn = (item: Item<T>, lost: string) =>
      (item.message?.generation ?? 0) < this.splitAt || partition(item.lease) === partition(lost)
    const lease = this.leaving.find((lost) => !this.running.some((item) => isIn(item, lost)))
    if (lease === undefined) {
      return
    }
    const next = this.done.get(lease)
    this.leaving = this.leaving.filter((other) => other !== lease)
    this.done.delete(lease)
    return { type: 'handover', lease, offset: next && this.commits ? next - 1 : undefined }
  }

  protected override report() {
    const handover = this.handOver()
    if (handover) {
      return { frame: handover, responded: false }
    }
    const eager = this.auto || (this.windowFull && !this.commits)
    const awaited = this.holdsKeys && this.items.length === 0
    if (eager && this.resting && !awaited) {
      return
    }
    let acked = false
    for (const [lease, handled] of this.done) {
      if (this.leaving.includes(lease)) {
        continue
      }
      const next = this.leases ? handled : Math.min(handled, this.seen)
      const unreported = next - (this.told.get(lease) ?? 0)
      const place = { lease: lease || undefined, offset: next - 1 }
      if (eager && unreported > 0) {
        this.told.set(lease, next)
        this.write({ type: 'ack', ...place })
        acked = true
      } else if (this.commits && unreported > 0) {
        this.reported = { lease, next }
        return { frame: { type: 'commit', ...place, epoch: this.epoch }, responded: true }
      }
      if (!eager && !this.commits && unreported >= window / 4 / this.done.size) {
        this.told.set(lease, next)
        return { frame: { type: 'ack', ...place }, responded: false } // reopens the flow-control window
      }
    }
    if (acked && !this.resting) {
      this.resting = AbortSignal.timeout(ackGap)
      this.resting.onabort = () => {
        this.resting = undefined
        this.tell()
      }
    }
    return
  }

  /** Whether this is the last commit. */
  private reports(lease: string, offset: number): boolean {
    return lease === this.reported.lease && offset === this.reported.next - 1
  }

  private confirm(): void {
    const { lease, next } = this.reported
    this.told.set(lease, next)
    if (!this.leases) {
      this.committed = next
    }
    this.responded()
  }

  private refused(error: LeatError): void {
    const { code, retryable, uncertain } = error
    if (code === 'commit_behind' || (code === 'point_taken' && this.reported.lease)) {
      this.confirm() // nothing left to commit: the point is already ahead, or the partition was reassigned
    } else if (retryable || uncertain || code === 'point_taken' || code === 'point_moved') {
      this.responded(error) // not fatal here, though the broker may close the connection next
    } else {
      throw error
    }
  }
}
