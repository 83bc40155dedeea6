// Request and reply over queues.

import type { CauseOptions } from './causes.js'
import type { Delivery } from './consumer.js'
import { LeatError } from './error.js'
import { pauses, sleep } from './pauses.js'
import { type ContentOptions, received } from './payload.js'
import type { Transport } from './transport.js'
import type { Schemas } from './types.js'

export const replyToHeader = 'reply-to'
export const correlationHeader = 'correlation-id'
/** Removes replies for which nobody waits any more. */
export const replyTtl = '10m'

export interface RequestOptions extends ContentOptions, CauseOptions {
  /** The routing key. */
  key?: string
  /** Milliseconds until the call fails with the code timeout. If no consumer has the request, it expires. Default: 30,000. */
  timeout?: number
  /** The queue for the reply, which any number of requesters can share. The client declares it. Default: channel.replies. */
  replyTo?: string
}

/** Runs work with a signal that aborts after the timeout, and rejects then at the latest. */
export async function within<T>(timeout: number, channel: string, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
  const done = new AbortController()
  const late = Promise.withResolvers<never>()
  const error = new LeatError('timeout', `No reply came from ${channel} within ${timeout} ms.`, { uncertain: true })
  const timer = setTimeout(late.reject, timeout, error)
  try {
    return await Promise.race([work(done.signal), late.promise])
  } finally {
    clearTimeout(timer)
    done.abort()
  }
}

/** Repeats an idempotent call after temporary errors. */
export async function persist<T>(signal: AbortSignal, call: () => Promise<T>): Promise<T> {
  for (const pause = pauses(); ; await sleep(pause(), signal)) {
    signal.throwIfAborted()
    try {
      return await call()
    } catch (error) {
      if (!(error instanceof LeatError && error.retryable)) {
        throw error
      }
    }
  }
}

/** Takes the reply with a routing key. The lease is short, because the response to a poll may be lost. */
export async function awaitReply<T>(client: Transport, queue: string, id: string, signal: AbortSignal): Promise<Delivery<T>> {
  const path = { name: queue }
  const poll = { body: JSON.stringify({ max: 1, wait: '20s', lease: '2s', routingKeys: [id] }), signal, messages: true }
  for (;;) {
    const { deliveries } = await persist(signal, () =>
      client.send<Schemas['PollResult']>('post', '/v1/queues/{name}/poll', { path }, poll),
    )
    for (const reply of deliveries) {
      // If the ack fails, the reply expires anyway.
      await client
        .call('post', '/v1/queues/{name}/ack', { path, body: { receipts: [reply.receipt] } }, { signal })
        .catch(() => {})
      return received<T, Schemas['Delivery']>(reply, client.options.bigints)
    }
  }
}
