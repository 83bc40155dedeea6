// A JSON codec that preserves large integers, and rejects values that JSON.stringify would silently change.

import { LeatError } from './error.js'

/** Begins the strings that stand for other values on their way through JSON.parse. */
const tag = `bigint-${Math.random().toString(36).slice(2)}:`

/** Returns the kind of an object whose content JSON.stringify would lose, such as Map, Blob or Uint8Array. */
function opaque(value: unknown): string | undefined {
  const kind = typeof value === 'object' && value ? Object.prototype.toString.call(value).slice(8, -1) : 'Object'
  const plain = ['Object', 'Array', 'String', 'Number', 'Boolean'].includes(kind)
  return !plain && (ArrayBuffer.isView(value) || Object.keys(value as object).length === 0) ? kind : undefined
}

export function unsendable(detail: string, field = 'payload'): LeatError {
  return new LeatError('invalid_field', detail, { field })
}

/** @param keepNumbers writes a number beyond the safe integers with an exponent, so that parse does not make a bigint of it. */
export function stringify(value: unknown, keepNumbers = false): string {
  const patched = 'toJSON' in BigInt.prototype
  return JSON.stringify(value, function (this: Record<string, unknown>, name, member: unknown) {
    if (typeof member === 'bigint') {
      return JSON.rawJSON(String(member))
    }
    // Applications give BigInt a toJSON that returns a string. An integer that parse has made a bigint has to stay a number.
    if (patched && typeof this[name] === 'bigint' && !Number.isSafeInteger(Number(this[name]))) {
      return JSON.rawJSON(String(this[name]))
    }
    const kind = opaque(member)
    const invalid = typeof member === 'number' ? !Number.isFinite(member) : member === null && this[name] instanceof Date
    if (invalid || kind) {
      throw unsendable(`JSON cannot represent ${invalid ? this[name] : `the ${kind}`} in ${JSON.stringify(name)}.`)
    }
    const looksBig = keepNumbers && typeof member === 'number' && Math.abs(member) > Number.MAX_SAFE_INTEGER
    return looksBig ? JSON.rawJSON(member.toExponential()) : member
  })
}

/** Whether JSON may have an integer of 16 digits. The first test is the faster; the second leaves out fractions and most strings. */
function mayHaveBigints(text: string): boolean {
  return /\d{16}/.test(text) && /(?<![\w."])\d{16}/.test(text)
}

/** Decodes JSON. See ClientOptions.bigints. */
export function parse(text: string, bigints = true): unknown {
  const plain: unknown = JSON.parse(text)
  if (!bigints || !mayHaveBigints(text)) {
    return plain
  }
  let marked = ''
  let copied = 0
  const tokens = /"|-?\d[\d.eE+-]*/g
  for (let found = tokens.exec(text); found; found = tokens.exec(text)) {
    const [token] = found
    if (token === '"') {
      tokens.lastIndex = endOfString(text, found.index)
    } else if (/^-?\d{16,}$/.test(token) && !Number.isSafeInteger(Number(token))) {
      marked += `${text.slice(copied, found.index)}"${tag}${token}"`
      copied = tokens.lastIndex
    }
  }
  return copied === 0 ? plain : revive(JSON.parse(marked + text.slice(copied)), BigInt)
}

/** Replaces tagged strings. A reviver would overflow the stack at a deeply nested value. */
function revive(value: unknown, replace: (text: string) => unknown): unknown {
  const root = { value }
  const open: Record<string, unknown>[] = [root]
  for (let parent = open.pop(); parent; parent = open.pop()) {
    for (const [name, member] of Object.entries(parent)) {
      if (typeof member === 'string' && member.startsWith(tag)) {
        parent[name] = replace(member.slice(tag.length))
      } else if (typeof member === 'object' && member) {
        open.push(member as Record<string, unknown>)
      }
    }
  }
  return root.value
}

/** Decodes a response or a frame, but leaves the payload of each message as its exact JSON text. bigints applies to headers. */
export function parseMessages<T>(text: string, bigints = true): T {
  let quoted = ''
  let copied = 0
  const large: unknown[] = []
  const fields = /[{,]"(payload|headers)":/g
  for (let field = fields.exec(text); field; field = fields.exec(text)) {
    const start = fields.lastIndex
    fields.lastIndex = endOfValue(text, start)
    if (field[1] === 'payload') {
      // Quoting and parsing copy a payload three times. A slice is no copy, but keeps the whole text in memory, so it is for
      // payloads that make up much of it.
      const payload = text.slice(start, fields.lastIndex)
      const isLarge = payload.length > Math.max(text.length / 4, 4096)
      quoted += text.slice(copied, start) + JSON.stringify(isLarge ? tag + (large.push(payload) - 1) : payload)
      copied = fields.lastIndex
    } else if (bigints && mayHaveBigints(text.slice(start, fields.lastIndex))) {
      const headers = parse(text.slice(start, fields.lastIndex))
      quoted += text.slice(copied, start) + JSON.stringify(tag + (large.push(headers) - 1))
      copied = fields.lastIndex
    }
  }
  const result = JSON.parse(quoted + text.slice(copied))
  return large.length === 0 ? result : (revive(result, (n) => large[Number(n)]) as T)
}

function endOfValue(text: string, start: number): number {
  let depth = 0
  for (let i = start; i < text.length; i++) {
    const c = text[i]
    if (c === '"') {
      i = endOfString(text, i) - 1
    } else if (depth === 0 && (c === ',' || c === '}')) {
      return i
    } else if (c === '[' || c === '{') {
      depth++
    } else if (c === ']' || c === '}') {
      depth--
    }
  }
  return text.length
}

function endOfString(text: string, start: number): number {
  for (let end = text.indexOf('"', start + 1); end >= 0; end = text.indexOf('"', end + 1)) {
    let backslashes = 0
    while (text[end - 1 - backslashes] === '\\') {
      backslashes++
    }
    if (backslashes % 2 === 0) {
      return end + 1
    }
  }
  return text.length
}

/** Leaves an optional list out of a request if it is empty, because a broker refuses any field that it does not know yet. */
export function used<T>(list: T[]): T[] | undefined {
  return list.length > 0 ? list : undefined
}
