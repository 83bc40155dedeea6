// The failure policy of a replication point, applied to a handler.

import { withoutCause } from './causes.js'
import { LeatError, outlasts } from './error.js'
import { decisive, describe, isRelease } from './failure.js'
import { endedInBatch, type Gate } from './gate.js'
import { pauses, sleep } from './pauses.js'
import { type StreamMessage, type SubscribeOptions, subscribe } from './subscription.js'
import { turn } from './turns.js'
import type { Schemas } from './types.js'
import type { EventStore } from './versions.js'

type Handler<T> = (messages: StreamMessage<T>[], gate: Gate) => unknown

export const needs = 'reportFailures needs a handler, a point, and autoCommit.'

export const snoozeWarning =
  'snoozes and releases are only for queues: in a stream, they count as failures. ' +
  'Wait in the handler, or give the point a longer backoff and more attempts'

/** Identifies the assignment of the point or partition under which a message was received. */
function tenure({ lease = '', generation = 0 }: { lease?: string; generation?: number }): string {
  return `${lease}/${generation}`
}

/** A handler that repeats each failed message until the point parks it. It throws the failure if the point stops. */
export class FailurePolicy<T> {
  private readonly point: string
  private readonly signal?: AbortSignal
  /** Assignments that the broker has rejected. Their buffered messages must not overtake a failed one. */
  private readonly revoked = new Set<string>()
  private snoozeLogged = false

  constructor(
    private readonly client: EventStore,
    private readonly stream: string,
    private readonly handler: Handler<T>,
    private readonly options: SubscribeOptions,
  ) {
    const { point, signal, autoCommit = true } = options
    if (!point || !autoCommit) {
      throw new TypeError(needs)
    }
    this.point = point
    this.signal = signal
  }

  /** Subscribes, and handles the messages until the subscription ends. */
  async run(maxBatch: number): Promise<void> {
    const options = { ...this.options, reportFailures: true }
    for await (const { messages, gate } of subscribe<T>(this.client, this.stream, options, maxBatch)) {
      try {
        await withoutCause(() => this.handle(messages, gate))
      } catch (error) {
        if (error === endedInBatch) {
          return
        }
        throw error
      }
    }
  }

  private async handle(batch: StreamMessage<T>[], gate: Gate): Promise<void> {
    const messages = batch.filter((message) => !this.revoked.has(tenure(message)))
    const revoked = batch.find((message) => this.revoked.has(tenure(message)))
    if (revoked) {
      gate.giveUp(revoked)
    }
    try {
      if (messages.length > 1) {
        await this.callHandler([...messages], gate) // a copy, because the handler may sort it or take messages out
        return
      }
    } catch (failure) {
      const from = messages[0]?.offset
      if (this.signal?.aborted) {
        // Symbols are the client's own interruptions.
        if (typeof failure !== 'symbol' && failure !== this.signal.reason) {
          this.client.warn(`${this.stream}: a batch failed during the shutdown, and is left to the next reader:`, failure)
        }
        throw endedInBatch // a clean end, because each of its messages may succeed alone
      }
      this.client.warn(`${this.stream}: a batch failed; retrying its messages one by one from offset ${from}:`, failure)
    }
    for (const message of messages) {
      if (messages.length > 1) {
        await turn()
      }
      if (this.revoked.has(tenure(message)) || (await this.one(message, gate))) {
        continue
      }
      gate.giveUp(message)
      if (!gate.withdrawn.aborted) {
        this.revoked.add(tenure(message)) // this reader lost the partition and cannot commit, so skip its other messages
      }
    }
  }

  private async callHandler(messages: StreamMessage<T>[], gate: Gate): Promise<void> {
    if (this.signal?.aborted) {
      throw endedInBatch
    }
    try {
      await this.handler(messages, gate)
    } catch (failure) {
      if (!this.snoozeLogged && isRelease(failure)) {
        this.snoozeLogged = true
        this.client.warn(`${this.stream}: ${snoozeWarning}`)
      }
      throw failure
    }
  }

  /** Resolves to false if the message is no longer this reader's: the point was reset, or another member has its partition. */
  private async one(message: StreamMessage<T>, gate: Gate): Promise<boolean> {
    const { signal } = this
    const { withdrawn } = gate
    for (const pause = pauses(); await gate.awaitTurn(message);) {
      try {
        await this.callHandler([gate.current(message)], gate)
        return true
      } catch (failure) {
        const result = signal?.aborted
          ? { outcome: 'stopped', retryAfterSeconds: 0 }
          : await this.report(message, failure, withdrawn)
        if (!result || result.outcome === 'parked') {
          return Boolean(result)
        }
        if (result.outcome === 'retry') {
          await sleep(1000 * (result.retryAfterSeconds ?? 0) || pause(), AbortSignal.any([withdrawn, signal ?? withdrawn]))
        }
        if (result.outcome === 'stopped' || signal?.aborted) {
          throw failure
        }
      }
    }
    return false
  }

  /**
   * Repeats the report of a failure until its outcome is known. The handler must not get the message meanwhile, because the point
   * may have parked it. Resolves to undefined if the message is no longer this reader's.
   */
  private async report(
    message: StreamMessage<T>,
    failure: unknown,
    withdrawn: AbortSignal,
  ): Promise<Schemas['PointOutcome'] | undefined> {
    const { signal } = this
    const subject = `${this.stream}: point ${this.point}: offset ${message.offset} (message ${message.messageId})`
    this.client.warn(`${subject} failed:`, failure)
    const { reason, errorClass } = describe(decisive(failure))
    const text = errorClass ? `${errorClass}: ${reason}` : reason
    const send = this.client.failureReport(this.stream, this.point, message, text, signal)
    for (const pause = pauses(); !signal?.aborted;) {
      try {
        const result = await send()
        if (result.outcome === 'parked') {
          this.client.warn(`${subject} was parked`)
        }
        return result
      } catch (error) {
        if (error instanceof LeatError && error.problem?.subcode === 'parked') {
          this.client.warn(`${subject} was parked, and its key is held`)
        }
        if (error instanceof LeatError && (error.code === 'point_moved' || (error.code === 'point_taken' && message.lease))) {
          return undefined
        }
        if (signal?.aborted) {
          break
        }
        // An error that is no LeatError is that of the token function.
        if (error instanceof LeatError && !outlasts(error, true)) {
          throw error
        }
        this.client.warn(`${subject}: repeating the report of its failure:`, error)
      }
      await sleep(pause(), AbortSignal.any([withdrawn, signal ?? withdrawn]))
      if (withdrawn.aborted) {
        return undefined
      }
    }
    return { outcome: 'stopped' }
  }
}
