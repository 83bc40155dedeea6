// JSON that keeps payloads as they were stored. JSON.parse would turn 19.90 into 19.9, round large numbers, resolve
// escapes, reorder keys that are numbers, and drop repeated keys.

/** A JSON value as it was written. */
export class RawJSON {
  constructor(readonly text: string) {}
}

/** Returns where the value that begins at start ends. */
function endOf(text: string, start: number): number {
  let depth = 0
  for (let at = start; at < text.length; at++) {
    const c = text[at] as string
    if (c === '"') {
      for (at++; at < text.length && text[at] !== '"'; at++) {
        at += text[at] === '\\' ? 1 : 0
      }
    } else if (c === '{' || c === '[') {
      depth++
    } else if (depth === 0 && (c <= ' ' || ',:}]'.includes(c))) {
      return at
    } else if (c === '}' || c === ']') {
      depth--
    }
  }
  return text.length
}

/** Splits the text of an object or an array into the texts of its keys and values. */
export function membersOf(text: string): { key?: string; value: string }[] {
  const parts: string[] = []
  const next = /[^\s,:]/g
  next.lastIndex = 1
  for (let found = next.exec(text); found && found.index < text.length - 1; found = next.exec(text)) {
    next.lastIndex = endOf(text, found.index)
    parts.push(text.slice(found.index, next.lastIndex))
  }
  return text[0] === '['
    ? parts.map((value) => ({ value }))
    : parts.flatMap((key, i) => (i % 2 === 0 ? [{ key, value: parts[i + 1] as string }] : []))
}

/** Reads a response. Payloads, headers and numbers that JavaScript would round become a RawJSON. */
export function parse(text: string): unknown {
  const field = /[{,]\s*"(?:payload|headers)"\s*:\s*/g
  const raw: RawJSON[] = []
  let outline = '' // the JSON, with payloads and headers replaced by indexes into the array above
  let end = 0
  while (field.test(text)) {
    const start = field.lastIndex
    outline += text.slice(end, start) + raw.length
    end = field.lastIndex = endOf(text, start)
    raw.push(new RawJSON(text.slice(start, end)))
  }
  outline += text.slice(end)
  if (raw.length === 0 && !/\d{16}/.test(outline)) {
    return JSON.parse(outline)
  }
  return JSON.parse(outline, (key, value, context?: { source?: string }) => {
    if (key === 'payload' || key === 'headers') {
      return raw[value]
    }
    const source = context?.source
    return typeof value === 'number' && source && /^-?\d{16,}$/.test(source) && String(value) !== source
      ? new RawJSON(source)
      : value
  })
}

/** Writes JSON, with each RawJSON as it was. */
export function write(value: unknown): string {
  if (value instanceof RawJSON) {
    return value.text
  }
  if (Array.isArray(value)) {
    return `[${value.map((item) => write(item ?? null))}]`
  }
  if (typeof value !== 'object' || value === null) {
    return JSON.stringify(value)
  }
  const members = Object.entries(value).filter(([, item]) => item !== undefined)
  return `{${members.map(([key, item]) => `${JSON.stringify(key)}:${write(item)}`)}}`
}
