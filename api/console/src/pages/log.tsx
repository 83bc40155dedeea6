import { useQuery } from '@tanstack/preact-query'
import { useEffect, useRef } from 'preact/hooks'
import { Link, useSearchParams } from 'wouter-preact'
import { address, call, type Refusal, type Schemas } from '../api'
import { moment } from '../format'
import { queries, useGet } from '../live'
import { Download } from '../ui/download'
import { droppingKinds, type Event, Sentence } from '../ui/event'
import { Filter, Filters } from '../ui/filters'
import { Page, Response } from '../ui/page'
import { Payload } from '../ui/payload'
import { Facts, Table } from '../ui/table'
import { ChannelLink, MessageLink } from '../ui/value'

/** All kinds of events. vite.config.ts takes them from the API. */
declare const KINDS: string[]

const topics = [...new Set(KINDS.map((kind) => kind.replace(/\..*/, '')))]
const failures = KINDS.filter((kind) => /retried|expired|dead_lettered|discarded|circuit.opened|failed|denied/.test(kind))

const most = 100 // maximum number of events shown

interface Shown {
  events: Event[]
  /** Newer events come after this position. */
  settled: number
  /** The query parameters of the link to older events. */
  older?: Record<string, string>
  /** What is left out before the oldest event, if there is no link to older ones. */
  omitted?: Schemas['Omission'][]
  /** The time that a long search has gone back to. */
  reached?: string
}

type Query = Record<string, string>

const newestFirst = { order: 'desc', follow: true, payload: false }

/** Whether the search has yet to fill the page or to reach the beginning of the history. */
const goesOn = (shown?: Shown) => shown?.older?.cursor !== undefined && shown.events.length < most

/** Fetches pages for a second, or until one has events. Each request scans only part of the log, and may find nothing. */
async function scan(query: Query, signal: AbortSignal, start: { cursor?: string; from?: number }) {
  const end = Date.now() + 1000
  let settled = 0
  for (let { cursor } = start; ;) {
    const input = { query: { ...query, ...start, cursor, ...newestFirst, limit: most } }
    const page = await call('get', '/v1/events', input, { signal })
    settled ||= page.settledPosition ?? 0
    cursor = page.nextCursor
    if (!cursor || page.events.length > 0 || Date.now() > end) {
      return { ...page, settled }
    }
  }
}

/** The time of the next event after a cursor, whatever its kind. */
async function timeAt({ channel }: Query, signal: AbortSignal, cursor: string) {
  const page = await call('get', '/v1/events', { query: { channel, cursor, ...newestFirst, limit: 1 } }, { signal })
  return page.events[0]?.at
}

/** Fetches the newest events, the next ones of a search that goes on, or those since the last poll. */
async function look(query: Query, signal: AbortSignal, before?: Shown): Promise<Shown> {
  const resumed = goesOn(before) ? before : undefined
  const polled = resumed ? undefined : before
  const start = polled ? { from: polled.settled + 1 } : { cursor: resumed?.older?.cursor ?? query.cursor }
  const { nextCursor: cursor, ...page } = await scan(query, signal, start)
  const events = [...(resumed?.events ?? []), ...page.events]
  let older: Shown['older'] = cursor ? { cursor } : undefined
  let { omitted } = page
  if (polled && !cursor) {
    events.push(...polled.events)
    older = polled.older
    omitted = polled.omitted
  }
  const last = events[most - 1]
  if (last && events.length > most) {
    older = { to: `${last.position - 1}` }
  }
  const shown = { events: events.slice(0, most), settled: resumed?.settled ?? page.settled, older }
  const reached = resumed && cursor && goesOn(shown) ? await timeAt(query, signal, cursor) : undefined
  return { ...shown, omitted: older ? undefined : omitted, reached }
}

/** The log, newest events first. It follows new events, unless the URL sets an end. */
export default function Log() {
  const [search, setSearch] = useSearchParams()
  const { event, ...query } = Object.fromEntries(search)
  const live = !query.cursor && !query.to && !query.until
  const queryKey = ['log', query]
  const log = useQuery<Shown, Refusal>({
    queryKey,
    queryFn: ({ signal }) => {
      const before = queries.getQueryData<Shown>(queryKey)
      return look(query, signal, live || goesOn(before) ? before : undefined)
    },
    refetchInterval: ({ state }) => (goesOn(state.data) && !state.error ? 10 : live && 5000),
    staleTime: live ? 0 : Number.POSITIVE_INFINITY,
  })
  const at = (part: object) => address('/log', { query: { ...query, cursor: undefined, to: undefined, ...part } })
  const newest = log.data?.events[0]
  const today = `${moment(new Date()).slice(0, 10)} `
  return (
    <Page
      title="Event log"
      about={live ? 'New events appear by themselves.' : 'Newer events are left out.'}
      actions={
        <>
          <Download name="events" route="/v1/events" input={{ query: { ...query, cursor: undefined } }} />
          {live ? (
            <Link class="button" href={at({ to: newest?.position ?? log.data?.settled })}>
              Pause
            </Link>
          ) : (
            <Link class="button" href={at({ until: undefined })}>
              Follow
            </Link>
          )}
        </>
      }
    >
      <Filters label="Filter">
        <Filter name="kind" label="Kind">
          <option value="">everything</option>
          <option value={failures.join()}>failures</option>
          <option value={droppingKinds}>dropped messages</option>
          {topics.map((topic) => {
            const kinds = KINDS.filter((kind) => kind.startsWith(`${topic}.`))
            return (
              <optgroup key={topic} label={topic}>
                {kinds.length > 1 && <option value={kinds.join()}>all of {topic}</option>}
                {kinds.map((kind) => (
                  <option key={kind}>{kind}</option>
                ))}
              </optgroup>
            )
          })}
        </Filter>
        <Filter name="channel" label="Channel" />
        <Filter name="actor" label="Actor" placeholder="ann" />
        <Filter name="routingKey" label="Routing key" />
        <Filter name="dedupId" label="Dedup ID" />
        <Filter name="messageId" label="Message" type="number" />
        <Filter name="since" label="From" type="datetime-local" />
        <Filter name="until" label="Before" type="datetime-local" />
      </Filters>
      {log.error?.status === 403 && !query.channel && <p>Choose a channel that you may read.</p>}
      <Response of={log}>
        {({ events, older, omitted, reached }) => (
          <>
            <Table
              label="Events"
              head={['Event', 'Time', 'What happened', 'Channel', 'Routing key']}
              empty={older || omitted ? 'There is no such event so far.' : 'There is no such event.'}
            >
              {events.map((e) => (
                <tr key={e.position}>
                  <td>
                    <Link replace class="id" href={at({ ...query, event: e.position })} aria-label={`Event ${e.position}`}>
                      {e.position}
                    </Link>
                  </td>
                  <td>
                    <time dateTime={e.at} title={e.at}>
                      {moment(e.at).replace(today, '')}
                    </time>
                  </td>
                  <td>
                    <span>
                      <Sentence of={e} />
                    </span>
                  </td>
                  <td>{e.channel && <ChannelLink name={e.channel} />}</td>
                  <td>
                    <span class="name">{e.routingKey}</span>
                  </td>
                </tr>
              ))}
            </Table>
            {goesOn(log.data) && !log.error ? (
              <p role="status" class="quiet">
                Searching older events{reached && `, back to ${moment(reached)}`}…
              </p>
            ) : (
              older && <Link href={at(older)}>Older events</Link>
            )}
          </>
        )}
      </Response>
      {event && <Whole position={Number(event)} close={() => setSearch(query, { replace: true })} />}
    </Page>
  )
}

/** The full details of an event. */
function Whole({ position, close }: { position: number; close: () => void }) {
  const page = useGet('/v1/events', { query: { from: position, to: position } })
  const dialog = useRef<HTMLDialogElement>(null)
  useEffect(() => dialog.current?.showModal(), [])
  return (
    <dialog ref={dialog} aria-label={`Event ${position}`} onClose={close}>
      <form method="dialog">
        <h2>Event {position}</h2>
        <Response of={page}>
          {({ events: [event] }) => {
            if (!event) {
              return <p>The log has no such event.</p>
            }
            const { payload, payloadBase64, ...rest } = event
            return (
              <>
                <p>
                  <Sentence of={event} />
                </p>
                <Facts
                  of={{
                    Time: moment(event.at),
                    Channel: event.channel && <ChannelLink name={event.channel} />,
                    'Routing key': event.routingKey,
                    Messages: event.messageIds && event.messageIds.length > 1 && (
                      <>
                        {event.messageIds.slice(0, 50).map((id) => (
                          <>
                            <MessageLink key={id} id={id} />{' '}
                          </>
                        ))}
                        {event.messageIds.length > 50 && '…'}
                      </>
                    ),
                  }}
                />
                {event.kind === 'message.published' && <Payload of={event} />}
                <Payload name="Event" of={{ payload: rest }} />
              </>
            )
          }}
        </Response>
        <footer>
          <button type="submit">Close</button>
        </footer>
      </form>
    </dialog>
  )
}
