// What a handler throws, and what becomes of its message.

import type { Schemas } from './types.js'

/**
 * A handler of a queue throws it to decide what happens to its message. After any other error the message is retried, and its
 * error class is the class of the error.
 */
export class Nack extends Error {
  override readonly name = 'Nack'
  readonly how: Pick<Schemas['NackFrame'], 'delay' | 'errorClass'> & { action?: Schemas['NackFrame']['action'] | 'release' }

  /**
   * @param reason for people. The log keeps it.
   * @param how what happens: retry (the default), deadLetter, discard, or release, which gives the message back and does not
   * count the attempt. delay is the time until the retry, such as 5s.
   */
  constructor(reason: string, how: Nack['how'] = {}) {
    super(reason)
    this.how = how
  }
}

/** A batch handler of a queue throws it to decide about each message separately. */
export class BatchError extends Error {
  override readonly name = 'BatchError'

  /** @param results for each message undefined to ack it, or what a handler of single messages would throw. */
  constructor(readonly results: readonly unknown[]) {
    super('some messages of the batch were not handled')
  }
}

export type Settlement = Omit<Schemas['NackFrame'], 'type' | 'receipts'> & { type: 'ack' | 'nack' | 'release' }

export const ack: Settlement = { type: 'ack' }
export const release: Settlement = { type: 'release' }

const duration = /^(0|(\s*[\d.]+\s*(ns|us|µs|ms|s|m|h|d|w))+)$/

/** Returns the settlement for anything that a handler throws. */
export function settlementOf(error: unknown): Settlement {
  if (!(error instanceof Nack)) {
    return { type: 'nack', ...describe(error) }
  }
  const { action, delay, errorClass } = error.how
  if (action === 'release') {
    return release
  }
  const { reason } = describe(error)
  if (delay !== undefined && !(typeof delay === 'string' && duration.test(delay))) {
    // The broker would close the connection.
    return { type: 'nack', reason: `${reason} (the delay of the Nack is not a duration such as 5s)`, errorClass: 'Nack' }
  }
  return { type: 'nack', action, delay, reason, errorClass: errorClass === undefined ? undefined : storable(errorClass) }
}

/** Describes any value, even one that throws when it is looked at. */
export function describe(error: unknown): { reason: string; errorClass?: string } {
  try {
    if (error instanceof Error) {
      // A subclass inherits the name of its parent, unless it sets one.
      const named = Object.hasOwn(error, 'name') || Object.hasOwn(Object.getPrototypeOf(error), 'name')
      const errorClass = storable((!named && error.constructor.name) || error.name)
      return { reason: storable(error.message) || errorClass, errorClass }
    }
    const text = String(error)
    return { reason: storable(text === '[object Object]' ? JSON.stringify(error) : text) || 'the handler threw an empty text' }
  } catch {
    return { reason: 'the handler threw a value that has no text' }
  }
}

/** Cuts what the log would not keep. The broker takes no half of a surrogate pair. */
function storable(text: unknown): string {
  return String(text).slice(0, 4096).toWellFormed()
}
