import { useQuery } from '@tanstack/preact-query'
import { useEffect } from 'preact/hooks'
import { useSearchParams } from 'wouter-preact'
import { call, type Refusal, type Schemas } from '../api'
import { count, many, moment } from '../format'
import { useRights } from '../rights'
import { dataOf, type Event, sizeOf } from '../ui/event'
import { Filter, Filters } from '../ui/filters'
import { Response, Section } from '../ui/page'
import { useSelection } from '../ui/selection'
import { Table } from '../ui/table'
import { MessageLink } from '../ui/value'
import { Restore } from './restore'

const most = 200 // events on a page

/** The events of one command, in the order of the log. */
type Purge = [Event, ...Event[]]

/** Groups events, which come latest first, as the result does. The events of a command share their time, or say that they continue it. */
function purgesOf(events: Event[]): Purge[] {
  const purges: Purge[] = []
  for (const event of events.toReversed()) {
    const latest = purges.find(([{ actor }]) => actor === event.actor)
    if (latest && (dataOf(event).continues || latest[0].at === event.at)) {
      latest.push(event)
    } else {
      purges.unshift([event])
    }
  }
  return purges
}

const messagesIn = (events: Event[]) => events.reduce((sum, event) => sum + sizeOf(event), 0)

/** Searches the log backwards for up to three seconds. A purge by an operator is the only removal without a reason. */
async function search(channel: string, filter: Record<string, string>, signal: AbortSignal): Promise<Schemas['EventPage']> {
  const { reason, since, until } = filter
  const events: Event[] = []
  const end = Date.now() + 3000
  const kept = !since && !until // keeps the search out of the archive
  for (let { cursor } = filter; ;) {
    const query = { channel, since, until, kept, cursor, kind: 'message.purged', order: 'desc', limit: most }
    const page = await call('get', '/v1/events', { query }, { signal })
    events.push(...page.events.filter((event) => dataOf(event).reason === reason))
    const oldest = purgesOf(events).at(-1) ?? []
    const amidPurge = oldest.length > 1 && oldest[0] === page.events.at(-1)
    if (!page.nextCursor || (!amidPurge && (events.length >= most || Date.now() > end))) {
      return { ...page, events }
    }
    cursor = page.nextCursor
  }
}

/** What has been removed from a queue, and the command that brings it back. */
export default function QueuePurged({ channel: { name } }: { channel: Schemas['Channel'] }) {
  const may = useRights()
  const [query] = useSearchParams()
  const filter = Object.fromEntries(query)
  const purges = useQuery<Schemas['EventPage'], Refusal>({
    queryKey: ['purges', name, filter],
    queryFn: ({ signal }) => search(name, filter, signal),
  })
  const rows = purgesOf(purges.data?.events ?? [])
  const { selected: chosen, box, bar, select, clear } = useSelection(purges, rows, ([first]) => first.position)
  // The link Undo names an event of its command.
  const undone = rows.find((purge) => purge.some(({ position }) => position === Number(filter.undo)))
  useEffect(() => select(undone ? [undone] : []), [undone?.[0].position])
  const selected = chosen.flat()
  const messages = messagesIn(selected)
  const selects = may('recover', name)
  return (
    <Section
      title="Purged messages"
      actions={
        <Restore
          label={messages > 0 ? `Restore ${many(messages, 'message')}` : 'Restore selected'}
          disabled={messages === 0}
          queue={name}
          of={{ events: selected.map(({ position }) => position) }}
          done={clear}
        />
      }
    >
      <p>Purged messages and dead letters can be restored for as long as the log keeps them.</p>
      <Filters label="Filter" onSubmit={() => purges.refetch()}>
        <Filter name="reason" label="Removed by">
          <option value="">a purge</option>
          <option value="cancelled">a cancellation</option>
          <option value="queue_full">the limit of the queue</option>
          <option value="retention">the retention of dead letters</option>
        </Filter>
        <Filter name="since" label="From" type="datetime-local" />
        <Filter name="until" label="Before" type="datetime-local" />
      </Filters>
      <Response of={purges} paged>
        {() => (
          <Table
            label="Purges, the latest first"
            head={[...(selects ? [box('Select all on this page', rows)] : []), 'When', 'Who', '#Messages', 'First message']}
            empty="None was found."
          >
            {rows.map((purge) => (
              <tr key={purge[0].position}>
                {selects && <td class="pick">{box(`Select event ${purge[0].position}`, [purge])}</td>}
                <td class="lead">
                  <time dateTime={purge[0].at}>{moment(purge[0].at)}</time>
                </td>
                <td>{purge[0].actor}</td>
                <td class="number">{count(messagesIn(purge))}</td>
                <td>
                  <MessageLink id={purge[0].messageIds?.[0] ?? purge[0].messageRanges?.[0]?.[0] ?? 0} />
                </td>
              </tr>
            ))}
          </Table>
        )}
      </Response>
      {bar()}
    </Section>
  )
}
