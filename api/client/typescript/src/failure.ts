// The errors that a handler can throw, and how each one settles its message.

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
   * count the attempt. delay is the time until the message comes again, such as 5s.
   * @param options the error that caused it, whose stack the log keeps.
   */
  constructor(reason: string, how: Nack['how'] = {}, options?: { cause?: unknown }) {
    super(reason, options)
    this.how = how
  }
}

/**
 * A handler of a queue throws it to get its message again later. The attempt does not count. In a FIFO queue, the later messages
 * of its key wait too.
 */
export class Snooze extends Nack {
  /** @param delay how long no consumer gets the message, such as 30s. */
  constructor(delay: string) {
    super('snoozed', { action: 'release', delay })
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
    return { type: 'nack', ...describe(error), stack: stackOf(error) }
  }
  const { action, delay, errorClass } = error.how
  if (action === 'release' && delay === undefined) {
    return release
  }
  const { reason } = describe(error)
  if (delay !== undefined && !(typeof delay === 'string' && duration.test(delay))) {
    // Omit the invalid delay, which would make the broker close the connection.
    return { type: 'nack', reason: `${reason} (the delay of the Nack is not a duration such as 5s)`, errorClass: 'Nack' }
  }
  if (action === 'release') {
    return { type: 'release', delay }
  }
  const stack = error.cause === undefined ? undefined : stackOf(error)
  return { type: 'nack', action, delay, reason, errorClass: errorClass === undefined ? undefined : storable(errorClass), stack }
}

/** Leaves out what an older broker refuses. There, a snooze is a retry, which counts an attempt. */
export function accepted(how: Settlement, broker: { snooze: boolean; stacks: boolean }): Settlement {
  if (how.type === 'release' && how.delay && !broker.snooze) {
    return { type: 'nack', delay: how.delay, reason: 'snoozed' }
  }
  return broker.stacks ? how : { ...how, stack: undefined }
}

const mostStack = 8192 // maximum size of a stack trace that the broker stores, in bytes
const mostCauses = 20

/** Returns the stacks of an error and of its causes. A long text loses its middle. */
function stackOf(error: unknown): string | undefined {
  const parts: string[] = []
  try {
    for (const todo = error instanceof Error ? [error as unknown] : []; todo.length > 0 && parts.length < mostCauses; ) {
      const next = todo.shift()
      if (!(next instanceof Error)) {
        parts.push(describe(next).reason)
        continue
      }
      // Prepend the error message if the stack trace lacks it. Only V8 includes it.
      const stack = String(next.stack ?? '')
      parts.push(stack.includes(next.message) && stack !== '' ? stack : `${next}\n${stack}`)
      todo.unshift(...(next instanceof AggregateError ? next.errors : []), ...(next.cause === undefined ? [] : [next.cause]))
    }
  } catch {
    // Inspecting a thrown value may itself throw. Use the part of the stack trace collected so far.
  }
  const bytes = new TextEncoder().encode(parts.join('\ncaused by '))
  const text = (from: number, to?: number) => new TextDecoder().decode(bytes.subarray(from, to))
  const half = mostStack / 2 - 16 // leaves room for the truncation marker and for split characters
  return (bytes.length <= mostStack ? text(0) : `${text(0, half)}\n…\n${text(-half)}`) || undefined
}

/** Describes any value, even one that throws when it is looked at. */
export function describe(error: unknown): { reason: string; errorClass?: string } {
  try {
    if (error instanceof Error) {
      // Use the constructor's name unless the error or its class sets a name. Otherwise a subclass would be reported
      // under the name that it inherits from its parent.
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

/** Truncates text to the length that the log stores, without lone surrogates, which the broker rejects. */
function storable(text: unknown): string {
  return String(text).slice(0, 4096).toWellFormed()
}
