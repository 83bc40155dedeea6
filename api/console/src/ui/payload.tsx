import { useMemo, useState } from 'preact/hooks'
import { bytes, count } from '../format'
import { membersOf, write } from '../json'
import { Copy } from './copy'

interface Stored {
  payload?: unknown
  payloadBase64?: string
  contentType?: string
  /** The full size, if the payload is truncated. */
  payloadSize?: number
}

const shown = 20_000 // characters shown until the user expands the text

/** Shows a payload as what it is: JSON that folds, text, or bytes. */
export function Payload({ of, name = 'Payload' }: { of: Stored; name?: string }) {
  const data = useMemo(
    () => (of.payloadBase64 === undefined ? undefined : Uint8Array.fromBase64(of.payloadBase64)),
    [of.payloadBase64],
  )
  if (data) {
    const text = decode(data)
    if (text !== undefined && of.payload !== undefined) {
      return <Json name={name} text={text} />
    }
    return (
      <figure class="payload">
        <figcaption>
          {name}: {text === undefined ? 'bytes' : 'text'}, {bytes(data.length)}
          {of.contentType && `, ${of.contentType}`}
          <Copy text={text ?? (of.payloadBase64 as string)} label={text === undefined ? 'Copy as base64' : 'Copy'} />
        </figcaption>
        {text === undefined ? <Long text={dump(data)} /> : <Long text={text} />}
      </figure>
    )
  }
  if (of.payload === undefined) {
    return <p class="empty">No payload: it was erased, or the list leaves it out.</p>
  }
  return <Json name={name} text={write(of.payload)} />
}

/** JSON as a tree, or as it is stored. Copy always takes the stored text. */
function Json({ name, text }: { name: string; text: string }) {
  const [raw, setRaw] = useState(false)
  return (
    <figure class="payload">
      <figcaption>
        {name}: JSON
        <button type="button" class="copy" aria-pressed={raw} onClick={() => setRaw(!raw)}>
          Raw
        </button>
        <Copy text={text} />
      </figcaption>
      {raw ? (
        <Long text={text} />
      ) : (
        <pre>
          <Tree text={text.trim()} depth={0} />
        </pre>
      )}
    </figure>
  )
}

const headerNames = (of: { headers?: unknown }) => Object.keys(JSON.parse(write(of.headers ?? {})))

export const isErased = (of: { headers?: unknown }) => headerNames(of).includes('leat-erased')

/** Shows the payload and the headers of a message. erased says that they were erased after they had been fetched. */
export function Content({ of, erased }: { of: Stored & { headers?: unknown }; erased?: boolean }) {
  if (erased || isErased(of)) {
    return <p class="empty">The payload and the headers were erased.</p>
  }
  return (
    <>
      <Payload of={of} />
      {headerNames(of).length > 0 && <Payload name="Headers" of={{ payload: of.headers }} />}
    </>
  )
}

/** Returns the whole payload as text. There is none for an erased payload, and for bytes that are no text. */
export function textOf(of: Stored): string | undefined {
  if (of.payloadBase64 !== undefined) {
    return decode(Uint8Array.fromBase64(of.payloadBase64))
  }
  return of.payload === undefined ? undefined : write(of.payload)
}

/** The beginning of a payload in one line, for lists. */
export function Beginning({ of }: { of: Stored }) {
  const { payload, payloadBase64, payloadSize } = of
  const size = payloadSize ?? ((payloadBase64?.length ?? 0) * 3) / 4
  const text = size > 300 && payloadBase64 ? decode(Uint8Array.fromBase64(payloadBase64.slice(0, 400)), true) : textOf(of)
  if (text) {
    return <code>{text.slice(0, 300)}</code>
  }
  return (
    <span class="quiet">
      {payload === undefined && payloadBase64 === undefined ? 'erased' : text === '' ? 'empty' : bytes(size)}
    </span>
  )
}

/** The headers of a message in one line, for lists. The type comes first, because the line may be cut. */
export function HeaderLine({ of }: { of: { headers?: unknown } }) {
  const plain = (json = ''): string => (json[0] === '"' ? JSON.parse(json) : json).slice(0, 60)
  const pairs = membersOf(write(of.headers ?? {})).map(({ key, value }) => `${plain(key)}=${plain(value)}`)
  const rank = (pair: string) => (/^[^=]*type=/i.test(pair) ? 0 : 1)
  const line = pairs.sort((a, b) => rank(a) - rank(b)).join(' ')
  return line ? <small class="headers">{line.slice(0, 300)}</small> : null
}

/** Returns the bytes as text, or undefined if they are no text. The last letter may be cut. */
function decode(data: Uint8Array, cut = false): string | undefined {
  try {
    const text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(data, { stream: cut })
    // biome-ignore lint/suspicious/noControlCharactersInRegex: control characters indicate binary data
    return /[\x00-\x08\x0e-\x1f]/.test(text) ? undefined : text
  } catch {
    return undefined
  }
}

/** Writes bytes as rows of 8, in hexadecimal and as characters. */
function dump(data: Uint8Array): string {
  const rows = []
  for (let at = 0; at < Math.min(data.length, shown); at += 8) {
    const row = [...data.subarray(at, at + 8)]
    const hex = row.map((b) => b.toString(16).padStart(2, '0')).join(' ')
    const text = row.map((b) => (b >= 32 && b < 127 ? String.fromCharCode(b) : '·')).join('')
    rows.push(`${at.toString(16).padStart(6, '0')}  ${hex.padEnd(23)}  ${text}`)
  }
  if (data.length > shown) {
    rows.push(`… ${count(data.length - shown)} more bytes`)
  }
  return rows.join('\n')
}

function Long({ text }: { text: string }) {
  const [all, setAll] = useState(false)
  if (all || text.length <= shown) {
    return <pre>{text}</pre>
  }
  return (
    <>
      <pre>{text.slice(0, shown)}</pre>
      <button type="button" onClick={() => setAll(true)}>
        Show {count(text.length - shown)} more characters
      </button>
    </>
  )
}

/** JSON whose objects and lists fold. Only what is open is on the page, so that a large payload stays quick. */
function Tree({ text, depth }: { text: string; depth: number }) {
  const folds = text[0] === '{' || text[0] === '['
  const members = useMemo(() => (folds ? membersOf(text) : []), [text])
  const [open, setOpen] = useState(depth < 2 && members.length <= 100)
  const [most, setMost] = useState(100)
  if (!folds) {
    return text[0] === '"' ? <Text text={text} /> : <span class="literal">{text}</span>
  }
  const [first, last] = [text[0], text.at(-1)]
  if (members.length === 0) {
    return (
      <span>
        {first}
        {last}
      </span>
    )
  }
  const indent = '  '.repeat(depth + 1)
  return (
    <>
      <button
        type="button"
        class="fold"
        aria-expanded={open}
        aria-label={open ? 'Fold' : 'Unfold'}
        onClick={() => setOpen(!open)}
      >
        {first}
        {!open && `${members.length}${last}`}
      </button>
      {open && (
        <>
          {members.slice(0, most).map(({ key, value }, i) => (
            <span key={i}>
              {`\n${indent}`}
              {key && (
                <>
                  <span class="key">{key}</span>:{' '}
                </>
              )}
              <Tree text={value} depth={depth + 1} />
              {i < members.length - 1 && ','}
            </span>
          ))}
          {members.length > most && (
            <>
              {`\n${indent}`}
              <button type="button" class="fold" onClick={() => setMost(most + 1000)}>
                … {count(members.length - most)} more
              </button>
            </>
          )}
          {`\n${'  '.repeat(depth)}${last}`}
        </>
      )}
    </>
  )
}

function Text({ text }: { text: string }) {
  const [all, setAll] = useState(false)
  const cut = !all && text.length > 1000
  return (
    <span class="string">
      {cut ? text.slice(0, 1000) : text}
      {cut && (
        <button type="button" class="fold" onClick={() => setAll(true)}>
          … {count(text.length - 1000)} more characters
        </button>
      )}
    </span>
  )
}
