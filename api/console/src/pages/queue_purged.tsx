import { useQuery } from '@tanstack/preact-query'
import { useSearchParams } from 'wouter-preact'
import { call, type Refusal, type Schemas } from '../api'
import { count, many, moment } from '../format'
import { useRights } from '../rights'
import { dataOf, type Event, idsOf, sizeOf } from '../ui/event'
import { Filter, Filters } from '../ui/filters'
import { Response, Section } from '../ui/page'
import { Table, useSelection } from '../ui/table'
import { MessageLink } from '../ui/value'
import { Restore } from './restore'

const most = 200 // events on a page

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
    if (!page.nextCursor || events.length >= most || Date.now() > end) {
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
  const { has, box, clear } = useSelection((event: Event) => event.position)
  const selected = purges.data?.events.filter(has) ?? []
  const messages = selected.reduce((sum, event) => sum + sizeOf(event), 0)
  const selects = may('recover', name)
  return (
    <Section
      title="Purged messages"
      actions={
        <Restore
          label={messages > 0 ? `Restore ${many(messages, 'message')}` : 'Restore selected'}
          disabled={messages === 0}
          queue={name}
          ids={() => selected.map(idsOf)}
          done={clear}
        />
      }
    >
      <p>Purged messages and dead letters can be restored for as long as the log keeps them. A large purge has several rows.</p>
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
        {({ events }) => (
          <Table
            stacked
            label="Purges, the latest first"
            head={[...(selects ? [box('Select all on this page', events)] : []), 'When', 'Who', '#Messages', 'First message']}
            empty="None was found."
          >
            {events.map((event) => (
              <tr key={event.position}>
                {selects && <td class="pick">{box(`Select event ${event.position}`, [event])}</td>}
                <td class="lead">
                  <time dateTime={event.at}>{moment(event.at)}</time>
                </td>
                <td data-label="Who">{event.actor}</td>
                <td data-label="Messages" class="number">
                  {count(sizeOf(event))}
                </td>
                <td data-label="First message">
                  <MessageLink id={event.messageIds?.[0] ?? event.messageRanges?.[0]?.[0] ?? 0} />
                </td>
              </tr>
            ))}
          </Table>
        )}
      </Response>
    </Section>
  )
}
