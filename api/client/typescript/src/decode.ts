// Typed payloads: the decoder that a handler names.

import { shareClass } from './copies.js'
import { describe, Nack } from './failure.js'

/** The part of the Standard Schema interface (standardschema.dev) that decoding needs. */
interface StandardSchema<T> {
  readonly '~standard': { validate(value: unknown): Validation<T> | Promise<Validation<T>> }
}

type Validation<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[] }

interface Issue {
  readonly message: string
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined
}

/** A Standard Schema, such as one of zod, Valibot or ArkType, or a function that returns the decoded payload or throws. */
export type Decoder<T> = StandardSchema<T> | ((payload: unknown) => T | Promise<T>)

export interface DecodeOptions<T> {
  /**
   * Checks and converts each payload. The handler gets the result, with its type. In a queue, a message that it refuses becomes a
   * dead letter at once, with the error class PayloadError. In a stream, that message fails as if the handler had thrown a
   * PayloadError, and erased messages are skipped. A function that depends on a service can throw a Nack or a Snooze instead.
   */
  decode?: Decoder<T>
}

/** A decoder has refused a payload. The cause is what the decoder has thrown, or the issues that a schema has found. */
export class PayloadError extends Error {
  override readonly name = 'PayloadError'

  static {
    shareClass(PayloadError, 'PayloadError')
  }
}

/** Resolves to a copy of a message with its payload decoded. The original stays, because a stream's message may be retried. */
export type Decode = <M extends { payload: unknown }>(message: M) => Promise<M>

/** Refuses what is no decoder, which would otherwise turn every message into a dead letter. */
export function decoding(decoder?: Decoder<unknown>): Decode | undefined {
  if (decoder === undefined) {
    return
  }
  const isFunction = typeof decoder === 'function' && !/^class\s[^(]/.test(Function.prototype.toString.call(decoder))
  if (!isFunction && !isSchema(decoder)) {
    throw new TypeError('decode must be a Standard Schema, such as one of zod, or a function that takes the payload.')
  }
  return async (message) => {
    const value = await decoded(decoder, message.payload)
    const fields = Object.getOwnPropertyDescriptors(message) // a spread would lose raw
    return Object.defineProperties({}, { ...fields, payload: { ...fields.payload, value } }) as typeof message
  }
}

/** Some schemas are functions too, but do not throw when they are called. */
function isSchema(decoder: unknown): decoder is StandardSchema<unknown> {
  return typeof Object(decoder)['~standard']?.validate === 'function'
}

async function decoded(decoder: Decoder<unknown>, payload: unknown): Promise<unknown> {
  let result: Validation<unknown>
  try {
    result = isSchema(decoder) ? await decoder['~standard'].validate(payload) : { value: await decoder(payload) }
  } catch (cause) {
    throw cause instanceof Nack ? cause : new PayloadError(`decode payload: ${describe(cause).reason}`, { cause })
  }
  if (result.issues) {
    throw new PayloadError(`decode payload: ${Array.from(result.issues, textOf).join('; ')}`, { cause: result.issues })
  }
  return result.value
}

function textOf({ message, path = [] }: Issue): string {
  const place = Array.from(path, (step) => String(typeof step === 'object' ? step.key : step)).join('.')
  return place ? `${place}: ${message}` : message
}

/** Whether erasure has left only the place of a message in its stream. */
export function erased(message: { headers: object; raw: Uint8Array }): boolean {
  return 'leat-erased' in message.headers && message.raw.length === 0
}
