// What a projector needs if its point holds the keys of poison messages.

import type { Delivery } from './consumer.js'
import { LeatError, outlasts } from './error.js'
import { Outage } from './offsets.js'
import type { StreamMessage } from './subscription.js'
import type { Schemas } from './types.js'
import type { EventStore } from './versions.js'

/** Has the broker declare what is missing of a point and its parking queue. It throws an Outage if waiting may help. */
export async function declareHolding(
  client: EventStore,
  path: { name: string; point: string },
  body: Schemas['PointSpec'],
  signal: AbortSignal,
): Promise<void> {
  try {
    await client.call('put', '/v1/streams/{name}/points/{point}', { path, body }, { signal })
  } catch (error) {
    throw error instanceof LeatError && !outlasts(error, false)
      ? error
      : new Outage(error, 'the broker to declare the parking queue')
  }
}

/** Returns a parked message as the stream has it, but with the content of the copy, which an operator may have corrected. */
export function originalOf<T>(parked: Delivery<T>, stream: string): StreamMessage<T> {
  const { messageId = parked.originMessageId, publishedAt = parked.publishedAt } = Object(parked.headers['leat-parked'])
  const message = Object.defineProperties({}, Object.getOwnPropertyDescriptors(parked)) as Delivery<T> // a spread would lose raw
  return Object.assign(message, { messageId, publishedAt, stream, offset: parked.offset ?? 0, epoch: 0 })
}
