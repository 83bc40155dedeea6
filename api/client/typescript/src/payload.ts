// Encoding and decoding of payloads.

import { parse, stringify, unsendable } from './json.js'
import type { Schemas } from './types.js'

/** The header of a payload that was a string, although its content type is not JSON. */
const textHeader = 'leat-text'

/** A message as handlers get it: what the broker says, with the payload decoded. */
export type Received<Wire, T> = Omit<Wire, 'payload' | 'payloadBase64' | 'routingKey' | 'headers'> & {
  /** The JSON value; a string, if one was published with another content type; otherwise a Uint8Array. */
  payload: T
  /** The payload, byte for byte. */
  readonly raw: Uint8Array
  /** The routing key. */
  key: string
  headers: Record<string, unknown>
  /** The ID of the log to which the message's id and offset belong. */
  log?: string
}

export interface ContentOptions {
  contentType?: string
  headers?: Record<string, unknown>
}

type Content = ContentOptions & { payload?: unknown; payloadBase64?: string }

export function isJson(contentType?: string): boolean {
  return !contentType || /^\s*(application\/json|[^;]*\+json)\s*(;|$)/i.test(contentType)
}

/** Returns the fields of a message that have its content. Only a Blob needs a promise. */
export function encode(payload: unknown, { contentType, headers }: ContentOptions): Content | Promise<Content> {
  if (payload instanceof Blob) {
    const copy = headers && (parse(stringify(headers)) as typeof headers) // the caller may change them meanwhile
    return payload
      .arrayBuffer()
      .then((bytes) => encode(bytes, { contentType: contentType || payload.type || undefined, headers: copy }))
  }
  if (typeof payload === 'string' && !isJson(contentType)) {
    if (!payload.isWellFormed()) {
      throw unsendable('The text has half of a surrogate pair.')
    }
    return encode(new TextEncoder().encode(payload), { contentType, headers: { ...headers, [textHeader]: true } })
  }
  if (payload === undefined || typeof payload === 'function' || typeof payload === 'symbol') {
    throw unsendable(`JSON cannot represent a payload of the type ${typeof payload}.`)
  }
  const bytes = bytesOf(payload)
  return bytes ? { payloadBase64: bytes.toBase64(), contentType, headers } : { payload, contentType, headers }
}

/** Returns the JSON of a message. Nothing that the caller changes after this call gets into it. */
export function messageJson(payload: unknown, options: ContentOptions, fields: object): string | Promise<string> {
  const content = encode(payload, options)
  const json = (encoded: Content) => stringify({ ...fields, ...encoded })
  return content instanceof Promise ? content.then(json) : json(content)
}

function bytesOf(value: unknown): Uint8Array | undefined {
  if (ArrayBuffer.isView(value)) {
    return new Uint8Array(value.buffer, value.byteOffset, value.byteLength)
  }
  return /ArrayBuffer]$/.test(Object.prototype.toString.call(value)) ? new Uint8Array(value as ArrayBuffer) : undefined
}

type WireMessage = Schemas['Delivery' | 'StreamMessage' | 'StoredMessage']

/** The payload as it has arrived: its JSON text, or bytes. */
const source = Symbol('source')

interface Sourced {
  [source]: string | Uint8Array
}

// raw is not enumerable, so that logging a message does not print its payload twice. All messages share one getter, because V8
// would keep a getter of each message, and so its payload, until a full garbage collection.
const raw = {
  get(this: Sourced): Uint8Array {
    const given = this[source]
    return typeof given === 'string' ? new TextEncoder().encode(given) : given
  },
}

/** Decodes a message that parseMessages has read. */
export function received<T, Wire extends WireMessage>(wire: Wire, bigints?: boolean): Received<Wire, T> {
  return opened(unopened<T, Wire>(wire), bigints)
}

/** Returns a message that lacks its payload until it is opened. While it waits in a buffer, it then takes half the memory. */
export function unopened<T, Wire extends WireMessage>(wire: Wire): Received<Wire, T> {
  const { payload: text, payloadBase64, routingKey, headers, ...others } = wire
  const message = Object.assign(others, { payload: undefined, key: routingKey, headers: headers ?? {} })
  Object.defineProperty(message, source, { value: payloadBase64 === undefined ? text : Uint8Array.fromBase64(payloadBase64) })
  return Object.defineProperty(message, 'raw', raw) as unknown as Received<Wire, T>
}

/** Gives an unopened message its payload, and returns it. */
export function opened<M extends { payload: unknown; contentType?: string; headers: object }>(message: M, bigints?: boolean): M {
  const given = (message as M & Sourced)[source]
  message.payload =
    typeof given === 'string' ? parse(given, bigints) : decode(given, message.contentType, message.headers, bigints)
  return message
}

function decode(bytes: Uint8Array, contentType: string | undefined, headers: object, bigints?: boolean): unknown {
  const json = isJson(contentType)
  if (!json && !(textHeader in headers)) {
    return bytes
  }
  try {
    const text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: !json }).decode(bytes)
    return json ? parse(text, bigints) : text
  } catch {
    return bytes // the payload does not match its content type
  }
}
