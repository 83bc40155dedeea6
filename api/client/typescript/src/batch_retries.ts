// The sizes of the batches of retries. See "When a batch fails" in docs/reference/client-contract.md.

import type { Schemas } from './types.js'

type Message = Pick<Schemas['Delivery'], 'attempt' | 'moreAttempts'>

/** How many calls with one message have to fail, without a success between, to count as an outage. */
const outageAfter = 3
const lastAttemptsWarning =
  'last attempts keep failing, each in a call of its own. ' +
  "If the handler's service limits its calls, set fullRetryBatches, or snooze when the service refuses one"

/** Keeps batches of retries small while a poison message is likely, and full during an outage. */
export class RetryBatches {
  private readonly alwaysFull: boolean
  /** Of the next batch of retries. */
  private size = 1
  private outage = false
  private justSucceeded = false
  /** Calls with one message since the latest success. */
  private failedAlone = 0
  /** How many of them were last attempts. */
  private diedAlone = 0
  private warned = false

  constructor(
    private readonly maxBatch: number,
    alwaysFull: boolean,
    private readonly warn: (text: string) => void,
  ) {
    this.alwaysFull = alwaysFull || maxBatch === 1
  }

  /** Returns the size of the largest batch that a message may be in. */
  limit(message: Message): number {
    if (this.alwaysFull) {
      return this.maxBatch
    }
    if (isLastRetry(message)) {
      return 1
    }
    return isRetry(message) ? this.size : this.maxBatch
  }

  /** Takes note of a call that has returned, or thrown a BatchError, which leaves nothing to isolate. */
  succeeded(batch: Message[]): void {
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
    if (this.alwaysFull) {
      return
    }
    this.size = 1
    if (batch.length === 1) {
      this.countLoneFailure(batch[0] as Message)
    } else if (this.justSucceeded) {
      this.outage = false
    }
    this.justSucceeded = false
  }

  private countLoneFailure(message: Message): void {
    this.failedAlone++
    this.diedAlone += Number(isLastRetry(message))
    this.outage ||= this.failedAlone >= outageAfter
    if (this.outage) {
      this.size = this.maxBatch
    }
    // One poison message that fails again and again is no reason to warn.
    if (this.diedAlone >= outageAfter && !this.warned) {
      this.warned = true
      this.warn(lastAttemptsWarning)
    }
  }
}

function isRetry({ attempt }: Message): boolean {
  return attempt > 1
}

/** Is true for every retry if the broker is older than 1.9.0. */
function isLastRetry({ attempt, moreAttempts }: Message): boolean {
  return attempt > 1 && !moreAttempts
}
