// The timeout and the signal of a call, and what their errors say about the outcome.

import { LeatError } from './error.js'
import { abortable } from './pauses.js'

/**
 * Lets a call give up. If its error is uncertain, what it sent may be stored. Otherwise nothing is, and nothing will be sent
 * later.
 */
export interface TimeLimitOptions {
  /** Milliseconds until the call fails with the code timeout. Default: no limit beyond that of the call's retries. */
  timeout?: number
  /** Fails the call with the code aborted, or with timeout if it comes from AbortSignal.timeout. Its reason is the error's cause. */
  signal?: AbortSignal
}

/** Refuses what setTimeout would take for 1 ms. */
export function checkTimeout(timeout: number): void {
  if (!(timeout > 0 && timeout < 2 ** 31)) {
    throw new RangeError(`timeout must be a number of milliseconds, not ${timeout}.`)
  }
}

/** The time that is left for one call. Without a timeout or a signal, it never ends. */
export class TimeLimit {
  /** Whether a request that writes is in flight, has succeeded, or has lost its response. */
  mayBeStored = false
  lastError?: LeatError
  /** Aborts when the call has given up. */
  readonly signal?: AbortSignal

  private readonly ended?: AbortController
  private readonly options: TimeLimitOptions
  private began?: number

  /**
   * @param idempotent whether the application may repeat the call after an unknown outcome.
   * @param onlyWaits whether the call waits for an earlier write, of which "nothing was stored" would be false.
   */
  constructor(
    { timeout, signal }: TimeLimitOptions,
    private readonly idempotent = false,
    private readonly onlyWaits = false,
  ) {
    if (timeout !== undefined) {
      checkTimeout(timeout)
    }
    this.options = { timeout, signal }
    if (timeout || signal) {
      this.ended = new AbortController()
      this.signal = this.ended.signal
    }
  }

  /** Settles as the work does, unless the call gives up first. The work has to pass this.signal to its requests. */
  run<T>(work: () => Promise<T>): Promise<T> {
    return this.ended ? this.race(work, this.ended) : work()
  }

  /** Makes one request that stores something, as a part of run. */
  async write<T>(send: () => Promise<T>): Promise<T> {
    this.signal?.throwIfAborted()
    const before = this.mayBeStored
    this.mayBeStored = true
    try {
      return await send()
    } catch (error) {
      if (error instanceof LeatError) {
        this.mayBeStored = before || error.uncertain
        this.lastError = error
      }
      throw error
    }
  }

  private async race<T>(work: () => Promise<T>, ended: AbortController): Promise<T> {
    const { timeout, signal } = this.options
    if (signal?.aborted) {
      throw this.abortError(signal.reason)
    }
    const abort = () => ended.abort(this.abortError(signal?.reason))
    const expire = () => ended.abort(this.error('timeout', `did not finish within ${timeout} ms`, this.lastError))
    signal?.addEventListener('abort', abort)
    const now = performance.now()
    this.began ??= now
    const timer = timeout && setTimeout(expire, Math.max(timeout - (now - this.began), 0))
    try {
      return await abortable(work(), ended.signal)
    } finally {
      clearTimeout(timer)
      signal?.removeEventListener('abort', abort)
    }
  }

  private abortError(reason?: Error): LeatError {
    return reason?.name === 'TimeoutError'
      ? this.error('timeout', 'timed out', reason)
      : this.error('aborted', 'was aborted', reason)
  }

  private error(code: string, event: string, cause: unknown): LeatError {
    const uncertain = this.mayBeStored
    const outcome = uncertain ? 'what it sent may be stored' : 'nothing was stored'
    const last = this.lastError ? ` (last error: ${this.lastError.message})` : ''
    const detail = this.onlyWaits ? `The call ${event}.` : `The call ${event}, and ${outcome}${last}.`
    return new LeatError(code, detail, {
      retryable: this.idempotent || !uncertain,
      uncertain,
      cause,
    })
  }
}
