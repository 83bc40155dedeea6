import { useEffect, useRef, useState } from 'preact/hooks'
import { address, knownLog } from '../api'
import { bytes } from '../format'
import { asCutOff, fetchPatiently } from '../heartbeats'

/** Hands a file to the browser's downloads. */
export function save(name: string, content: Blob) {
  const link = document.createElement('a')
  link.href = URL.createObjectURL(content)
  link.download = name
  link.click()
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000)
}

interface List {
  name: string
  route: '/v1/events' | '/v1/find' | '/v1/queues/{name}/dead-letters' | '/v1/queues/{name}/messages'
  input: { path?: object; query?: object; body?: object }
}

/** Fetches all pages of a list, which the broker writes as CSV. It throws unless the response has come to its end. */
async function fetchTable(
  { route, input }: List,
  separator: string,
  signal: AbortSignal,
  progress: (size: number) => void,
): Promise<Blob> {
  const response = await fetchPatiently(address(route, input), {
    signal,
    method: input.body ? 'POST' : 'GET',
    body: JSON.stringify(input.body),
    headers: {
      Accept: separator === 'semicolon' ? 'text/csv; separator=semicolon' : 'text/csv',
      'Content-Type': 'application/json',
      'Leat-Client': 'console',
      ...(knownLog && { 'Leat-Log': knownLog }),
    },
  })
  if (!response.ok) {
    const problem = await response.json().catch(() => ({}))
    throw new Error(problem.detail ?? `The broker responded with status ${response.status}.`)
  }
  let size = 0
  const counter = new TransformStream<Uint8Array, Uint8Array>({
    transform(chunk, to) {
      size += chunk.length
      progress(size)
      to.enqueue(chunk)
    },
  })
  return new Response(response.body?.pipeThrough(counter), { headers: { 'Content-Type': 'text/csv' } }).blob().catch(asCutOff)
}

/** A button that saves a whole list for a spreadsheet. */
export function Download(list: List) {
  const [size, setSize] = useState<number>()
  const [warning, setWarning] = useState('')
  const [separator, setSeparator] = useState(() => localStorage.getItem('separator') ?? 'comma')
  const running = useRef<AbortController>(undefined)
  useEffect(() => () => running.current?.abort(), [])
  async function download() {
    running.current = new AbortController()
    setSize(0)
    setWarning('')
    try {
      const table = await fetchTable(list, separator, running.current.signal, setSize)
      save(`${list.name}.csv`, table)
      if (/\n"INCOMPLETE: .*"[,;]+\r\n$/.test(await table.slice(-10_000).text())) {
        setWarning('The file is incomplete. Its last rows say why.')
      }
    } catch (error) {
      if (!running.current.signal.aborted) {
        setWarning(`Nothing was saved. ${error instanceof TypeError ? 'The download broke off.' : (error as Error).message}`)
      }
    }
    setSize(undefined)
  }
  return (
    <>
      <button type="button" onClick={size === undefined ? download : () => running.current?.abort()}>
        {size === undefined ? 'Download CSV' : `Cancel the download (${bytes(size)})`}
      </button>
      <select
        aria-label="CSV separator"
        title="Excel with a decimal comma, as in Germany or France, needs semicolons."
        value={separator}
        onChange={({ currentTarget: { value } }) => {
          setSeparator(value)
          localStorage.setItem('separator', value)
        }}
      >
        <option value="comma">with commas</option>
        <option value="semicolon">with semicolons</option>
      </select>
      {warning && <span role="alert">{warning}</span>}
    </>
  )
}
