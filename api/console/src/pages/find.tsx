import { useQuery } from '@tanstack/preact-query'
import { useEffect, useState } from 'preact/hooks'
import { Link, useSearchParams } from 'wouter-preact'
import { call, Refusal, type Schemas } from '../api'
import { bytes, many, moment } from '../format'
import { useGet } from '../live'
import { matches } from '../rights'
import { useDated } from '../ui/age'
import { Download } from '../ui/download'
import { Filter, Filters } from '../ui/filters'
import { Listing } from '../ui/listing'
import { Loading, Omitted, Page, Refused } from '../ui/page'
import { Table } from '../ui/table'
import { Ago, ChannelLink, MessageLink, State, Why } from '../ui/value'

type Request = Schemas['FindRequest']
type Message = Schemas['StoredMessage']

const exact = ['channels', 'all', 'routingKey', 'dedupId', 'header', 'payload', 'since', 'until']

/** The message search page. */
export default function Find() {
  const [query] = useSearchParams()
  const request = requestOf(query)
  const [times, setTimes] = useState(0) // incremented to rerun the same search
  return (
    <Page
      title="Messages"
      about="Search for words that are anywhere in a message: an order number, a name, a routing key. The newest message comes first."
    >
      <Filters label="Search" onSubmit={() => setTimes(times + 1)} more={<Exact open={exact.some((name) => query.has(name))} />}>
        <Filter name="text" type="search" label="Text" placeholder="4711" />
      </Filters>
      {request ? (
        <Results key={`${times} ${query}`} of={request} typed={unquoted(query.get('text') ?? '')} />
      ) : (
        <p class="empty">
          Without a time, the search covers all history. A whole routing key or dedup ID is found at once. To list a channel's
          messages, name it under "Exact fields and time", and show all.
        </p>
      )}
    </Page>
  )
}

/** Advanced search in specific fields. */
function Exact({ open }: { open: boolean }) {
  return (
    <details open={open}>
      <summary>Exact fields and time</summary>
      <div class="fields wide">
        <Filter name="channels" label="Channels" placeholder="orders.#" />
        <Filter name="all" label="Show">
          <option value="">Matching messages</option>
          <option value="true">All messages of these channels</option>
        </Filter>
        <Filter name="routingKey" label="Routing key" />
        <Filter name="dedupId" label="Dedup ID" />
        <Filter name="header" label="Header" placeholder="customer=42" pattern="[^=]+=.*" />
        <Filter name="payload" label="Field of the payload" placeholder="order.id=4711" pattern="[^=]+=.*" />
        <Filter name="since" label="From" type="datetime-local" />
        <Filter name="until" label="To" type="datetime-local" />
      </div>
    </details>
  )
}

/** The search request in the URL, or undefined if it has only a channel or a time and does not ask for all messages. */
function requestOf(query: URLSearchParams): Request | undefined {
  const { text, routingKey, dedupId, header, payload, ...range } = Object.fromEntries(query)
  const pair = (text = '') => {
    const at = text.indexOf('=')
    return at > 0 ? { [text.slice(0, at).trim()]: unquoted(text.slice(at + 1).trim()) } : undefined
  }
  const content = { text: text && wordsOf(text), routingKey, dedupId, headers: pair(header), payload: pair(payload) }
  const { channels, since, until } = range
  if (range.all === 'true') {
    return { ...content, all: true, channels, since, until }
  }
  return Object.values(content).some(Boolean) ? { ...content, channels, since, until } : undefined
}

const unquoted = (text: string) => /^["'“„](.+)["'”“]$/.exec(text)?.[1] ?? text

/** Drops the notation of #4711, "4711" and order.id = 4711, which a message need not have. That only widens the search. */
function wordsOf(text: string): string {
  const [, path = '', value = text] = /^([\w.-]+)\s*=\s*(.+)$/.exec(text) ?? []
  const words = [...path.split('.'), ...unquoted(value).split(/\s+/)]
  return words
    .map((word) => unquoted(word).replace(/^#(?=\d+$)/, ''))
    .join(' ')
    .trim()
}

const day = 86_400_000

/** Runs a search. The messages of each further request are added to those before. */
function useSearch(request: Request | undefined) {
  const [messages, setMessages] = useState<Message[]>([])
  const [found, setFound] = useState<Schemas['Found']>()
  const [running, setRunning] = useState(!!request)
  const [error, setError] = useState<Refusal>()
  useEffect(() => {
    if (!request) {
      return
    }
    const control = new AbortController()
    const ended = (error?: Refusal) => {
      if (!control.signal.aborted) {
        setRunning(false)
        setError(error)
      }
    }
    const step = (soFar: Schemas['Found']) => {
      setMessages((before) => [...before, ...soFar.messages])
      setFound((before) => ({ ...soFar, scan: soFar.scan ?? before?.scan, missing: gapsOf(before, soFar) }))
    }
    setRunning(true)
    setError(undefined)
    call('post', '/v1/find', { body: request }, { signal: control.signal, step }).then(() => ended(), ended)
    return () => control.abort()
  }, [request])
  return { messages, found, running, error }
}

/** The request that asks the indexes for the typed text as a whole value, unless the search has other conditions on the content. */
function exactRequestOf({ text, channels, since, until, ...others }: Request, typed: string): Request | undefined {
  return text && !Object.values(others).some(Boolean) ? { indexedValue: typed, channels, since, until } : undefined
}

/** Reads the states of found messages again after each command, also of another tab. Repeating the search could take hours. */
function useCurrent(messages: Message[], began: number) {
  const { data, error, isFetching } = useQuery<Record<number, Message>, Refusal>({
    queryKey: ['found', began],
    initialData: {},
    staleTime: Number.POSITIVE_INFINITY,
    queryFn: async ({ signal }) => {
      const read = (id: number) =>
        call('get', '/v1/messages/{id}', { path: { id }, query: { payload: false } }, { signal }).catch((error) => {
          if (!(error instanceof Refusal && [404, 410].includes(error.status))) {
            throw error
          }
        })
      const current = await Promise.all(messages.filter((m) => m.state !== 'acked').map((m) => read(m.messageId)))
      return Object.fromEntries(current.filter((m) => !!m).map((m) => [m.messageId, m]))
    },
  })
  const rows = messages.map((m) => ({ ...(data[m.messageId] ?? m), excerpt: m.excerpt }))
  return { rows, error, updating: isFetching }
}

/**
 * Shows the exact matches, which indexes find at once, above those of a scan. That searches a part of the log, from its end, and
 * then older parts if somebody asks for them.
 */
function Results({ of: request, typed }: { of: Request; typed: string }) {
  const [part, setPart] = useState(request)
  const [exactRequest] = useState(exactRequestOf(request, typed))
  const [began] = useState(Date.now)
  const exact = useSearch(exactRequest).messages // the scan finds them too, and reports any error
  const { messages, found, running, error } = useSearch(part)
  const byId = useMatchById(request, messages)
  const all = new Map([...(byId ? [byId] : []), ...exact, ...messages].map((m) => [m.messageId, m]))
  const { rows, updating, error: outdated } = useCurrent([...all.values()], began)
  useDated(found && began, updating)

  const noteOf = ({ messageId }: Message) =>
    messageId === byId?.messageId ? 'This is its id.' : exact.some((m) => m.messageId === messageId) && 'Exact match.'
  const start = part.until === request.until ? request.since : part.since // the search may have been extended
  const since = found?.since && moment(found.since)
  const none = `No message ${since || request.until ? 'of this time ' : ''}has it.`
  return (
    <>
      {running && !found && <Loading />}
      {found && (rows.length > 0 || !error) && (
        <p role="status" class="quiet">
          {many(rows.length, 'message')}
          {found.complete && since && `, from ${since} to ${request.until ? moment(request.until) : 'now'}`}
          {running && (found.reached ? ` so far, back to ${moment(found.reached)} ` : ' so far ')}
          {running && <progress value={found.to - found.searched} max={found.to - found.from + 1} aria-label="Searched" />}
          {!running && !found.complete && ', and the search has not ended'}
        </p>
      )}
      {running && found?.scan && (
        <p class="quiet">
          This search reads about {many(found.scan.events, 'event')}
          {found.scan.archiveBytes && `, with ${bytes(found.scan.archiveBytes)} of the archive`}. A time shortens it.
        </p>
      )}
      {messages.length > 0 && (
        <div class="row">
          <Download name="messages" route="/v1/find" input={{ body: { ...request, since: start } }} />
        </div>
      )}
      {!running && <Omitted of={found} />}
      {error && <Refused error={error} />}
      {outdated && !error && <Refused error={outdated} />}
      <Listing of={running || error ? undefined : found}>
        <Table
          label="Messages"
          head={['Message', 'State', 'Channel', 'Routing key', 'Content', 'Published']}
          empty={request.all ? 'No message came in this time.' : none}
        >
          {rows.map((m) => (
            <tr key={m.messageId}>
              <td>
                <MessageLink id={m.messageId} />
              </td>
              <td>
                <Link href={`/messages/${m.messageId}`}>
                  <State of={m.state} cancelled={m.cancelled} />
                </Link>{' '}
                {m.detail && <Why of={{ detail: m.detail }} />}
              </td>
              <td>
                <ChannelLink name={m.channel} />
              </td>
              <td>
                <span class="name">{m.routingKey}</span>
              </td>
              <td class="rest">
                {noteOf(m) && <mark>{noteOf(m)}</mark>}{' '}
                <code>
                  <Marked text={m.excerpt ?? ''} words={request.text ?? ''} />
                </code>
              </td>
              <td>
                <Ago at={m.publishedAt} />
              </td>
            </tr>
          ))}
        </Table>
      </Listing>
      {found && !running && <Older of={found} part={part} onSearch={setPart} />}
    </>
  )
}

/** Returns the gaps of the log that two parts of a search have met. */
function gapsOf(earlier: Schemas['Found'] | undefined, later: Schemas['Found']): Schemas['Found']['missing'] {
  const gaps = new Map([...(earlier?.missing ?? []), ...(later.missing ?? [])].map((gap) => [String(gap), gap]))
  return gaps.size > 0 ? [...gaps.values()] : undefined
}

/** Returns the message whose id is the text of a search. It is looked up, because many newer ones may contain that number. */
function useMatchById({ text = '', channels, ...others }: Request, found: Message[]): Message | undefined {
  const id = Number(/^\d+$/.exec(text)?.[0])
  const enabled = id > 0 && !Object.values(others).some(Boolean) // only the search can apply the other conditions
  const { data } = useGet('/v1/messages/{id}', { path: { id }, query: { payload: false } }, { enabled })
  const fits = enabled && data && matches(channels || '#', data.channel)
  return found.find((m) => m.messageId === id) ?? (fits ? data : undefined)
}

/** Continues the search in older parts of the log. */
function Older({ of, part, onSearch }: { of: Schemas['Found']; part: Request; onSearch: (part: Request) => void }) {
  const { complete, searched, beforeId, from, since } = of
  if (!complete && searched > from) {
    return (
      <button type="button" onClick={() => onSearch({ ...part, since, to: searched - 1, beforeId })}>
        Search on
      </button>
    )
  }
  // A search goes on past the retention, which keeps the messages that are still in use.
  if (!since || Date.parse(since) <= 0) {
    return !complete || of.omitted?.some(({ reason }) => reason !== 'rights') ? null : (
      <p class="quiet">The whole log is searched.</p>
    )
  }
  const month = new Date(Date.parse(since) - 30 * day).toISOString()
  const before = (since: string) => onSearch({ ...part, since, until: of.since, to: undefined, beforeId: undefined })
  return (
    <div class="row">
      <button type="button" onClick={() => before(month)}>
        Search the 30 days before
      </button>
      <button type="button" onClick={() => before('1970-01-01T00:00:00Z')}>
        Search everything before
      </button>
    </div>
  )
}

/** Text with the search terms highlighted. */
function Marked({ text, words }: { text: string; words: string }) {
  const list = words
    .split(/\s+/)
    .filter(Boolean)
    .map((word) => word.replace(/[.*+?^${}()|[\]\\]/g, '\\$&'))
  const parts = list.length > 0 ? text.split(new RegExp(`(${list.join('|')})`, 'i')) : [text]
  return <>{parts.map((part, i) => (i % 2 === 1 ? <mark key={i}>{part}</mark> : part))}</>
}
