// The errors that a handler can throw, and how each one settles its message.

import { shareClass } from './copies.js'
import { milliseconds } from './duration.js'
import type { Schemas } from './types.js'

/**
 * A handler of a queue throws it to decide what happens to its message. After any other error the message is retried, and its
 * error class is the class of the error.
 */
export class Nack extends Error {
  override readonly name = 'Nack'
  readonly how: { action?: 'retry' | 'deadLetter' | 'discard' | 'release'; delay?: string; errorClass?: string }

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

  static {
    shareClass(Nack, 'Nack')
  }
}

/**
 * A handler of a queue throws it to get its message again later. The attempt does not count. In a FIFO queue, the later messages
 * of its key wait too.
 */
export class Snooze extends Nack {
  /** @param delay how long no consumer gets the message, such as 30s. A negative delay is none. */
  constructor(delay: string) {
    super('snoozed', { action: 'release', delay })
  }

  static {
    shareClass(Snooze, 'Snooze')
  }
}

/** A batch handler of a queue throws it to decide about each message separately. */
export class BatchError extends Error {
  override readonly name = 'BatchError'

  /** @param results for each message undefined to ack it, or what a handler of single messages would throw. */
  constructor(readonly results: readonly unknown[]) {
    super('some messages of the batch were not handled')
  }

  static {
    shareClass(BatchError, 'BatchError')
  }
}

export type Settlement = Omit<Schemas['NackFrame'], 'type' | 'receipts'> & { type: 'ack' | 'nack' | 'release' }

export const ack: Settlement = { type: 'ack' }
export const release: Settlement = { type: 'release' }

/** Also recognizes an error from another realm, such as a context of node:vm, which is no instance of this realm's Error. */
function isError(value: unknown): value is Error {
  return value instanceof Error || Object.prototype.toString.call(value) === '[object Error]'
}

/** Returns the errors that a group has joined: those of an AggregateError, or the two of a failed `using`. */
function membersOf(error: Error): unknown[] {
  const { errors, error: last, suppressed } = error as Error & Record<string, unknown>
  if (error.name === 'SuppressedError') {
    return [suppressed, last]
  }
  return (error instanceof AggregateError || error.name === 'AggregateError') && Array.isArray(errors) ? errors : []
}

/** Returns the value that decides what happens to a message, by the rules in docs/reference/errors.md. */
export function decisive(error: unknown, outer: unknown[] = []): unknown {
  const decides = (value: unknown) => value instanceof Nack || value instanceof BatchError
  try {
    const members = isError(error) && !decides(error) ? membersOf(error) : []
    if (members.length === 0 || outer.includes(error) || outer.length > 50) {
      return error
    }
    const found = members.map((member) => decisive(member, [...outer, error])).reduce((a, b) => (precedes(b, a) ? b : a))
    const anonymous = /^(Aggregate|Suppressed)Error$/.test(describe(error).errorClass ?? '')
    return decides(found) || anonymous ? found : error
  } catch {
    return error // inspecting a thrown value may itself throw, as for a revoked Proxy
  }
}

/** Whether a thrown value has a result for each message. It never throws. */
export function isBatchError(thrown: unknown): boolean {
  try {
    return decisive(thrown) instanceof BatchError
  } catch {
    return false // as for a revoked Proxy
  }
}

/** Whether a thrown value asks for a snooze or a release. It never throws. */
export function isRelease(thrown: unknown): boolean {
  try {
    const error = decisive(thrown)
    return error instanceof Nack && error.how.action === 'release'
  } catch {
    return false // as for a revoked Proxy
  }
}

/** Orders the members of a group, so that one's discard or snooze never hides another's failure. */
function precedes(a: unknown, b: unknown): boolean {
  const ranks: Record<string, number> = { discard: 1, release: 2, retry: 4, deadLetter: 5 }
  const rank = (e: unknown) => (e instanceof Nack ? (ranks[e.how.action ?? 'retry'] ?? 4) : e instanceof BatchError ? 0 : 3)
  const delay = (e: unknown) => (e instanceof Nack && milliseconds(e.how.delay)) || 0
  return (rank(a) - rank(b) || delay(a) - delay(b)) > 0
}

/** Returns the settlement for anything that a handler throws. */
export function settlementOf(thrown: unknown): Settlement {
  const error = decisive(thrown)
  if (!(error instanceof Nack)) {
    return failureOf(error, thrown)
  }
  const { action, errorClass } = error.how
  const { reason } = describe(error)
  const time = error.how.delay === undefined ? undefined : milliseconds(error.how.delay)
  // The broker would close the connection at a frame that it cannot decode.
  if (!(Math.abs(time ?? 0) < 1e12) || !['retry', 'deadLetter', 'discard', 'release'].includes(action || 'retry')) {
    const rule = 'the action of the Nack is unknown, or its delay is not a duration such as 5s'
    return { type: 'nack', reason: `${reason} (${rule})`, errorClass: 'Nack' }
  }
  const delay = time === undefined ? undefined : `${time.toFixed(3)}ms`
  if (action === 'release') {
    return time && time > 0 ? { type: 'release', delay } : release
  }
  const stack = error === thrown && error.cause === undefined ? undefined : stackOf(thrown)
  return { type: 'nack', action, delay, reason, errorClass: errorClass === undefined ? undefined : storable(errorClass), stack }
}

/** Returns the settlement of an ordinary failure. It never throws. */
export function failureOf(error: unknown, thrown = error): Settlement {
  return { type: 'nack', ...describe(error), stack: stackOf(thrown) }
}

const maxStack = 8192 // maximum size of a stack trace that the broker stores, in bytes
const maxCauses = 20

/** Returns the stacks of an error and of its causes. A long text loses its middle. */
function stackOf(error: unknown): string | undefined {
  const parts: string[] = []
  try {
    for (const todo = isError(error) ? [error as unknown] : []; todo.length > 0 && parts.length < maxCauses;) {
      const next = todo.shift()
      if (!isError(next)) {
        parts.push(describe(next).reason)
        continue
      }
      // Prepend the error message if the stack trace lacks it. Only V8 includes it.
      const stack = String(next.stack ?? '')
      parts.push(stack.includes(next.message) && stack !== '' ? stack : `${next}\n${stack}`)
      todo.unshift(...membersOf(next), ...(next.cause === undefined ? [] : [next.cause]))
    }
  } catch {
    // Inspecting a thrown value may itself throw. Use the part of the stack trace collected so far.
  }
  const bytes = new TextEncoder().encode(parts.join('\ncaused by '))
  const text = (from: number, to?: number) => new TextDecoder().decode(bytes.subarray(from, to))
  const half = maxStack / 2 - 16 // leaves room for the truncation marker and for split characters
  return (bytes.length <= maxStack ? text(0) : `${text(0, half)}\n…\n${text(-half)}`) || undefined
}

/** Describes any value, even one that throws when it is looked at. */
export function describe(error: unknown): { reason: string; errorClass?: string } {
  try {
    if (isError(error)) {
      // Use the constructor's name unless the error or its class sets a name. Otherwise a subclass would be reported
      // under the name that it inherits from its parent.
      const named = Object.hasOwn(error, 'name') || Object.hasOwn(Object.getPrototypeOf(error), 'name')
      const errorClass = storable((!named && error.constructor.name) || error.name)
      return { reason: storable(error.message) || errorClass, errorClass }
    }
    const text = String(error)
    const told = text === '[object Object]' ? JSON.stringify(error, withBigints) : text
    return { reason: storable(told) || 'the handler threw an empty text' }
  } catch {
    return { reason: 'the handler threw a value that has no text' }
  }
}

function withBigints(_: string, value: unknown): unknown {
  return typeof value === 'bigint' ? JSON.rawJSON(String(value)) : value
}

/** Truncates text to the length that the log stores, without lone surrogates, which the broker rejects. */
function storable(text: unknown): string {
  return String(text).slice(0, 4096).toWellFormed()
}
