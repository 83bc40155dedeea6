// Tracks the message being handled, so that it is recorded as the cause of the messages that its handler publishes.

import { shared } from './copies.js'
import type { Transport } from './transport.js'

export interface CauseOptions {
  /** The ids of up to 100 earlier messages. Default: in a handler of consume or subscribe, its message. */
  causedBy?: number[]
}

/** A call of a handler. */
interface Handling {
  client: Transport
  /**
   * The handled message's id. Undefined after the call, because timers and promises that it started keep its
   * context.
   */
  id?: number
  log?: string
}

interface Storage<T> {
  run<R>(store: T | undefined, call: () => R): R
  getStore(): T | undefined
}

interface Runtime {
  process?: { getBuiltinModule?(name: string): { AsyncLocalStorage: new <T>() => Storage<T> } }
}

// Load async_hooks at run time, because a static import would break browser bundles. Browsers have no
// AsyncLocalStorage, so there the message being handled is not automatically recorded as the cause of a publish.
const hooks = (globalThis as unknown as Runtime).process?.getBuiltinModule?.('node:async_hooks')

/** Returns a new AsyncLocalStorage, if the runtime has them. */
export function asyncStorage<T>(): Storage<T> | undefined {
  return hooks && new hooks.AsyncLocalStorage<T>()
}

const storage = hooks && shared(hooks.AsyncLocalStorage, 'causes', asyncStorage<Handling>)

/** Calls the handler of a message, which is meanwhile the automatic cause of what the handler publishes. */
export async function handling(
  client: Transport,
  message: { messageId: number; log?: string },
  handler: () => unknown,
): Promise<unknown> {
  if (!storage || client.options.autoCause === false) {
    return withoutCause(handler)
  }
  const call: Handling = { client, id: message.messageId, log: message.log }
  try {
    return await storage.run(call, handler)
  } finally {
    call.id = undefined
  }
}

/** Calls a handler that has no automatic cause. It must not inherit that of a handler that has started its consumer. */
export function withoutCause<R>(handler: () => R): R {
  return storage?.getStore() ? storage.run(undefined, handler) : handler()
}

/** Returns the causes that the caller has named, or else the message of the running handler. */
export function causesOf(client: Transport, given?: number[] | null): number[] | undefined {
  if (given) {
    const copy = Array.isArray(given) ? [...given] : given // the broker refuses anything else
    return copy.length === 0 ? undefined : copy
  }
  const call = storage?.getStore()
  // Record the handled message as the cause only when publishing to the same broker as the same user: ids are per
  // broker, and another user may lack the right to refer to that message.
  return call?.id && client.options.autoCause !== false && client.sameAs(call.client) ? [call.id] : undefined
}

/** Adds the header that names the log of the causes, if the handled message is one. Another log does not look them up. */
export function withLog<H extends object | undefined>(causes: number[] | null | undefined, headers: H): H {
  const call = storage?.getStore()
  return call?.id && call.log && causes?.includes(call.id) ? { 'leat-log': call.log, ...headers } : headers
}
