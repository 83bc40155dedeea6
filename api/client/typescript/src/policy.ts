// The failure policy of a replication point, applied to a handler.

import { LeatError } from './error.js'
import { describe } from './failure.js'
import { pauses, sleep } from './pauses.js'
import type { StreamMessage, SubscribeOptions } from './subscription.js'
import type { EventStore } from './versions.js'

type Handler<T> = (messages: StreamMessage<T>[]) => unknown

export const needs = 'reportFailures needs a handler, a point without partitions, and autoCommit.'

/** Returns a handler that repeats each failed message until the point parks it. It throws the failure if the point stops. */
export function reporting<T>(client: EventStore, stream: string, handler: Handler<T>, options: SubscribeOptions): Handler<T> {
  const { point, signal, partitions = 1, autoCommit = true } = options
  if (!point || partitions > 1 || !autoCommit) {
    throw new TypeError(needs)
  }

  /** Counts a failure. Only the next message of a point can fail, so it commits the earlier ones. */
  const report = async ({ offset, epoch }: StreamMessage<T>, failure: unknown) => {
    try {
      if (offset > 0 && !(await client.advance(stream, point, { offset: offset - 1, epoch }))) {
        return 'parked' // by an earlier report whose response was lost
      }
      const { reason, errorClass } = describe(failure)
      return await client.failPoint(stream, point, offset, errorClass ? `${errorClass}: ${reason}` : reason)
    } catch (error) {
      if (error instanceof LeatError && error.retryable) {
        return 'retry'
      }
      throw error
    }
  }

  const one = async (message: StreamMessage<T>) => {
    for (const pause = pauses(); ; ) {
      try {
        return await handler([message])
      } catch (failure) {
        const outcome = signal?.aborted ? 'stopped' : await report(message, failure)
        if (outcome === 'parked') {
          return
        }
        if (outcome === 'retry') {
          await sleep(pause(), signal)
        }
        if (outcome === 'stopped' || signal?.aborted) {
          throw failure
        }
      }
    }
  }

  return async (messages) => {
    if (messages[0]?.lease) {
      throw new TypeError(needs)
    }
    try {
      if (messages.length > 1) {
        return await handler(messages)
      }
    } catch {
      // one by one, to find the message that fails
    }
    for (const message of messages) {
      await one(message)
    }
    return
  }
}
