import { useQuery } from '@tanstack/preact-query'
import { useEffect, useState } from 'preact/hooks'
import { call, type Refusal, type Schemas } from '../api'
import { count, many, moment } from '../format'
import { write } from '../json'
import { queries } from '../live'
import { colourOf, dataOf, type Event, Happened } from '../ui/event'
import { Destination } from '../ui/forwarded'
import { ChannelLink, MessageLink, Stack, verbOf } from '../ui/value'

type Member = Schemas['LineageMessage']

interface Rest {
  /** The events of the full pages, which do not change any more, and the cursor after them. */
  read: Event[]
  cursor?: string
  last: Event[]
}

/** Reads a history from a cursor to its end. */
async function readRest(id: number, { read, cursor }: Omit<Rest, 'last'>, signal: AbortSignal): Promise<Rest> {
  for (;;) {
    const query = { cursor, limit: 1000, lineage: false }
    const { events, nextCursor } = await call('get', '/v1/messages/{id}/history', { path: { id }, query }, { signal })
    if (!nextCursor) {
      return { read, cursor, last: events }
    }
    read = read.concat(events)
    cursor = nextCursor
  }
}

/**
 * Returns the events of a message, and whether these are all. A lineage has only the first events of its members, so this
 * reads the others. Without a member, it reads all of them if alone is set.
 */
export function useHistory(message: Schemas['StoredMessage'], member: Member | undefined, alone: boolean) {
  const cursor = member?.nextEvents
  const enabled = alone || cursor !== undefined
  const queryKey = ['history', message.messageId, cursor]
  const rest = useQuery<Rest, Refusal>({
    queryKey,
    queryFn: ({ signal }) => readRest(message.messageId, queries.getQueryData<Rest>(queryKey) ?? { read: [], cursor }, signal),
    refetchInterval: 30_000,
    structuralSharing: false,
    enabled,
  })
  useEffect(() => {
    if (enabled) {
      rest.refetch({ cancelRefetch: false })
    }
  }, [write(message)])
  // Merge the events from the lineage with the later history pages, and sort them by position. Only the lineage
  // includes the queue's pause events, and those may be newer than events on the later pages.
  const events = [...(member?.events ?? []), ...(rest.data?.read ?? []), ...(rest.data?.last ?? [])]
  return {
    events: events.sort((a, b) => a.position - b.position),
    complete: enabled ? rest.data !== undefined : member !== undefined,
    error: rest.error,
  }
}

/** An event, or the last of a run of lease extensions by the same consumer. */
interface Step {
  event: Event
  times: number
}

/** The event that copies a message for a redrive or a forward is left out, because the event after it reports that. */
function stepsOf(events: Event[], forwarded: boolean): Step[] {
  const steps: Step[] = []
  const forward = forwarded ? events.findLast((event) => dataOf(event).cause === 'dead_letter') : undefined
  for (const event of events) {
    const last = steps.at(-1)
    if (event.kind === 'message.extended' && last?.event.kind === event.kind && last.event.actor === event.actor) {
      last.event = event
      last.times++
    } else if (dataOf(event).cause !== 'redrive' && event !== forward) {
      steps.push({ event, times: 1 })
    }
  }
  return steps
}

/** How long the consumer had the message, if the step is a delivery that has ended. */
function secondsHeld(steps: Step[], index: number): number | undefined {
  const { kind, at } = (steps[index] as Step).event
  const ends = ({ event }: Step, i: number) => i > index && event.kind !== 'message.extended' && event.kind !== 'channel.altered'
  const end = kind === 'message.delivered' ? steps.find(ends) : undefined
  return end && (Date.parse(end.event.at) - Date.parse(at)) / 1000
}

/** Says where a copy has come from. */
function Source({ of: { parentMessageId: parent, cause, returned } }: { of: Member }) {
  return (
    <>
      {parent && (
        <>
          {' '}
          from <MessageLink id={parent} />
        </>
      )}
      {cause === 'redrive' && returned && (
        <>
          , {verbOf(returned)}
          {returned.by && ` by ${returned.by}`} from {returned.from ? <ChannelLink name={returned.from} /> : 'an error queue'}
        </>
      )}
    </>
  )
}

const edge = 25 // number of steps shown at each end of a long history

/** What happened to the message, in order. A long history leaves out its middle, until somebody asks for it. */
export function Life({ of, member }: { of: Event[]; member?: Member }) {
  const [head, setHead] = useState(edge)
  const steps = stepsOf(of, !!member?.forwarded)
  const inStream = member?.state === 'streamed' || member?.state === 'trimmed'
  const hidden = steps.length - head - edge
  const lastFailure = of.findLast((event) => dataOf(event).stack)
  const line = ({ event, times }: Step, i: number) => {
    const at = moment(event.at)
    const before = steps[i - 1]
    const sameDay = before && (hidden <= 1 || i !== head + hidden) && moment(before.event.at).slice(0, 10) === at.slice(0, 10)
    const forwarded = event.kind === 'message.redriven' ? member?.forwarded : undefined
    const parked = inStream && dataOf(event).cause === 'dead_letter'
    return (
      <li key={event.position} style={{ '--colour': `var(--${forwarded?.outcome === 'failed' ? 'dead' : colourOf(event)})` }}>
        <time class="quiet" dateTime={event.at} title={event.at}>
          {sameDay ? at.slice(11) : at}
        </time>
        <span>
          {forwarded ? (
            <>
              forwarded by the queue, to <Destination of={forwarded} />
            </>
          ) : parked ? (
            'parked by a replication point'
          ) : (
            <Happened of={event} times={times} took={secondsHeld(steps, i)} />
          )}
          {event.kind === 'message.copied' && member && <Source of={member} />}
          <Stack of={dataOf(event).stack} open={event === lastFailure} />
        </span>
      </li>
    )
  }
  if (hidden <= 1) {
    return <ol class="life">{steps.map(line)}</ol>
  }
  return (
    <ol class="life">
      {steps.slice(0, head).map(line)}
      <li>
        <span />
        <button type="button" onClick={() => setHead(head + 1000)}>
          Show {many(Math.min(hidden, 1000), 'more event')}
          {hidden > 1000 && ` of ${count(hidden)}`}
        </button>
      </li>
      {steps.slice(-edge).map((step, i) => line(step, head + hidden + i))}
    </ol>
  )
}
