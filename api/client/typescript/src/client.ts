import { type ConsumeOptions, Consumer, type Delivery } from './consumer.js'
import { Publisher } from './publisher.js'
import { type StreamMessage, type SubscribeOptions, subscribe } from './subscription.js'
import { type Published, type Schemas, toBase64 } from './types.js'
import { EventStore } from './versions.js'

export interface PublishOptions extends Omit<Schemas['Message'], 'payload' | 'payloadBase64' | 'routingKey' | 'headers'> {
  /** The routing key. */
  key?: string
  headers?: Record<string, unknown>
  /**
   * Names the message, so that publishing it again does not store it again. Default: a new id. Without one ('') publishing is
   * faster, but a lost answer is an error.
   */
  dedupId?: string
}

/** Calls a broker. It has nothing to close: it keeps connections only while it consumes or subscribes. */
export class Client extends EventStore {
  private readonly publishers = new Map<string, Publisher>()
  private readonly id = Array.from(crypto.getRandomValues(new Uint32Array(4)), (n) => n.toString(36)).join('')
  private published = 0

  /** Declares a channel: a queue, unless the spec says otherwise. Repeating this changes nothing. */
  declare(channel: string, spec: Schemas['ChannelSpec'] = {}): Promise<Schemas['Channel']> {
    return this.call('put', '/v1/channels/{name}', { path: { name: channel }, body: spec })
  }

  /**
   * Stores a message, and resolves when it is durable. A Uint8Array is stored as it is, and anything else as JSON.
   *
   * Calls at the same time share a request. If the broker cannot be reached or does not answer, the client tries again for a
   * minute, and the message is still stored only once.
   */
  async publish(channel: string, payload: unknown, options: PublishOptions = {}): Promise<Published> {
    const { key, dedupId = `${this.id}-${++this.published}`, ...others } = options
    const content = payload instanceof Uint8Array ? { payloadBase64: toBase64(payload) } : { payload }
    const json = JSON.stringify({ ...others, ...content, routingKey: key, dedupId: dedupId || undefined })
    let publisher = this.publishers.get(channel)
    if (!publisher) {
      publisher = new Publisher(this, channel)
      this.publishers.set(channel, publisher)
      void publisher.run(() => this.publishers.delete(channel))
    }
    return publisher.publish(json, dedupId !== '')
  }

  /**
   * Calls the handler for each message of a queue, and acks the message afterwards. If the handler throws, the message is
   * retried as the policy of the queue says; a Nack decides otherwise.
   *
   * It extends the leases meanwhile, and connects again after a lost connection. It resolves after the signal of the options,
   * when the running handlers have finished. The queue gets the other messages back.
   *
   * @param handler its signal aborts when another consumer may have the message.
   */
  async consume<T = unknown>(
    queue: string,
    handler: (message: Delivery<T>, signal: AbortSignal) => unknown,
    options: ConsumeOptions = {},
  ): Promise<void> {
    return new Consumer(this, queue, handler, options).run()
  }

  /**
   * Reads a stream in order, each message once, also after lost connections. A message counts as handled when the loop asks
   * for the next one. The message at which the loop is left comes again; to end after it, use the signal of the options.
   */
  subscribe<T = unknown>(stream: string, options?: SubscribeOptions): AsyncGenerator<StreamMessage<T>, void, void>
  /** Does the same with a function. A message counts as handled when the function has returned. An exception ends it. */
  subscribe<T = unknown>(
    stream: string,
    handler: (message: StreamMessage<T>) => unknown,
    options?: SubscribeOptions,
  ): Promise<void>
  subscribe<T>(
    stream: string,
    handler: SubscribeOptions | ((message: StreamMessage<T>) => unknown) = {},
    options: SubscribeOptions = {},
  ): AsyncGenerator<StreamMessage<T>, void, void> | Promise<void> {
    if (typeof handler !== 'function') {
      return subscribe(this, stream, handler)
    }
    return (async () => {
      for await (const message of subscribe<T>(this, stream, options)) {
        await handler(message)
      }
    })()
  }
}
