// The sizes of the batches of retries. See "When a batch fails" in docs/reference/client-contract.md.

import type { Settlement } from './failure.js'
import type { Schemas } from './types.js'

type Message = Pick<Schemas['Delivery'], 'messageId' | 'attempt' | 'moreAttempts' | 'probeFailed'>

/** How many calls with one message have to fail, without a success between, to count as an outage. */
const outageAfter = 3
/**
 * How often in a row a probe fails in a shared batch before it gets its own call even in an outage. Without this limit, poison
 * probes that look like an outage would keep the other keys blocked for ever.
 */
const maxSharedFailures = 3
/**
 * The first attempt at which a message can count as known poison. Behind a rate limit, healthy messages also fail between
 * successes, so an earlier verdict would cost them attempts.
 */
const poisonFromAttempt = 5
/** How many messages that have failed alone a consumer remembers. */
const maxSuspects = 10_000
const lastAttemptsWarning =
  'last attempts keep failing, each in a call of its own. ' +
  "If the handler's service limits its calls, set fullRetryBatches, or snooze when the service refuses one"

/** Keeps batches of retries small while a poison message is likely, and full during an outage. */
export class RetryBatches {
  private readonly alwaysFull: boolean
  private readonly isolate: boolean
  /** Of the next batch of retries. */
  private size = 1
  private outage = false
  private justSucceeded = false
  /** Calls with one message since the latest success, apart from known poison. */
  private failedAlone = 0
  /** Failed last attempts since the latest success. */
  private diedAlone = 0
  private readonly suspects = new Suspects()
  private warned = false
  /** Of probes, by message id, since their last call of their own. */
  private readonly sharedFailures = new Map<Message['messageId'], number>()

  constructor(
    private readonly maxBatch: number,
    { fullRetryBatches = false, isolateRetries = false }: { fullRetryBatches?: boolean; isolateRetries?: boolean },
    private readonly warn: (text: string) => void,
  ) {
    if (fullRetryBatches && isolateRetries) {
      throw new TypeError('Set either fullRetryBatches or isolateRetries, not both.')
    }
    this.alwaysFull = fullRetryBatches || maxBatch === 1
    this.isolate = isolateRetries
  }

  /** Returns the size of the largest batch that a message may be in. */
  limit(message: Message): number {
    if (this.alwaysFull) {
      return this.maxBatch
    }
    if ((this.isolate && isRetry(message)) || isLastRetry(message) || this.isolatesProbe(message)) {
      return 1
    }
    return isRetry(message) ? this.size : this.maxBatch
  }

  private isolatesProbe({ messageId, probeFailed = false }: Message): boolean {
    const most = maxSharedFailures + Number(this.justSucceeded) // the outage may be over, which is worth one more batch
    return probeFailed && (!this.outage || (this.sharedFailures.get(messageId) ?? 0) >= most)
  }

  private countProbes(batch: Message[], failed: boolean): void {
    for (const { messageId } of batch.filter(({ probeFailed }) => probeFailed)) {
      if (batch.length === 1) {
        this.sharedFailures.delete(messageId)
      } else if (failed) {
        this.sharedFailures.set(messageId, (this.sharedFailures.get(messageId) ?? 0) + 1)
      } else {
        this.sharedFailures.clear() // also forgets the probes that have gone to other consumers
      }
    }
  }

  /** Takes note of a call that has returned, or thrown a BatchError, which leaves nothing to isolate. */
  succeeded(batch: Message[]): void {
    this.countProbes(batch, false)
    this.suspects.successes++
    this.justSucceeded = true
    this.failedAlone = 0
    this.diedAlone = 0
    const retries = batch.filter(isRetry).length
    if (retries > 0) {
      this.size = this.outage ? this.maxBatch : Math.min(this.maxBatch, this.size + retries)
    }
  }

  /** Takes note of a call that has failed as a whole. */
  failed(batch: Message[]): void {
    if (this.alwaysFull || this.isolate) {
      return
    }
    this.countProbes(batch, true)
    this.size = 1
    if (batch.length === 1) {
      this.countLoneFailure(batch[0] as Message)
    } else if (this.justSucceeded) {
      this.outage = false
    }
    this.justSucceeded = false
  }

  private countLoneFailure(message: Message): void {
    this.diedAlone += Number(isLastRetry(message))
    // One poison message that fails again and again is no reason to warn.
    if (this.diedAlone >= outageAfter && !this.warned) {
      this.warned = true
      this.warn(lastAttemptsWarning)
    }
    if (this.suspects.isKnownPoison(message)) {
      return
    }
    this.suspects.add(message)
    this.failedAlone++
    this.outage ||= this.failedAlone >= outageAfter
    if (this.outage) {
      this.size = this.maxBatch
    }
  }
}

/**
 * Remembers the latest messages that have failed alone. If one still fails after another call has succeeded, the fault is
 * probably its own.
 */
class Suspects {
  /** All successful calls. */
  successes = 0
  /** By message id, oldest first: their number when the message first failed alone. */
  private readonly successesBefore = new Map<Message['messageId'], number>()

  add({ messageId }: Message): void {
    if (this.successesBefore.has(messageId)) {
      return
    }
    this.successesBefore.set(messageId, this.successes)
    if (this.successesBefore.size > maxSuspects) {
      const [oldest] = this.successesBefore.keys()
      this.successesBefore.delete(oldest as Message['messageId'])
    }
  }

  isKnownPoison({ messageId, attempt }: Message): boolean {
    const before = this.successesBefore.get(messageId)
    return before !== undefined && before < this.successes && attempt >= poisonFromAttempt
  }
}

function isRetry({ attempt, probeFailed = false }: Message): boolean {
  return attempt > 1 || probeFailed
}

function isLastRetry({ attempt, moreAttempts }: Message): boolean {
  return attempt > 1 && !moreAttempts
}

/**
 * Makes equal outcomes the same object, which puts them into one frame. The broker draws one jitter for a frame, so their
 * messages come back together.
 */
export function shareEqualOutcomes<K>(outcomes: Map<K, Settlement>): void {
  const byText = new Map<string, Settlement>()
  for (const [message, how] of outcomes) {
    const text = JSON.stringify(how)
    const shared = byText.get(text) ?? how
    byText.set(text, shared)
    outcomes.set(message, shared)
  }
}
