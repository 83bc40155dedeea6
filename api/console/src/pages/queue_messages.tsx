import { useSearchParams } from 'wouter-preact'
import type { Schemas } from '../api'
import { count } from '../format'
import { useGet } from '../live'
import { Download } from '../ui/download'
import { Filter, Filters } from '../ui/filters'
import { ErrorQueues } from '../ui/forwarded'
import { Response } from '../ui/page'
import { useTime } from '../ui/past'
import { Beginning } from '../ui/payload'
import { Table } from '../ui/table'
import { Ago, ChannelLink, DeadKind, hasWaited, KeyName, MessageLink, State, Why } from '../ui/value'
import { failedElsewhere, MoveAll, ReturnAll, useHoldsFailures } from './return'

const states = { ready: 'Ready', delayed: 'Delayed', inFlight: 'In flight', dead: 'Dead letters' } as const

/** A paginated list of a queue's messages. Browsing does not consume them. */
export default function QueueMessages({ channel }: { channel: Schemas['Channel'] }) {
  const { name, counts } = channel
  const [query] = useSearchParams()
  const { asOf } = useTime()
  const state = (Object.keys(states) as (keyof typeof states)[]).find((s) => s === query.get('state'))
  const cursor = query.get('cursor') ?? undefined
  const consumer = (state === 'inFlight' && !asOf ? query.get('consumer') : null) ?? undefined
  // Omit an empty key, because the API would filter on the empty routing key.
  const filter = { asOf, state, consumer, routingKey: query.get('key') || undefined, cursor, limit: 50, payloadLimit: 300 }
  const page = useGet('/v1/queues/{name}/messages', { path: { name }, query: filter }, { every: asOf || cursor ? 0 : 5 })
  const holdsFailures = useHoldsFailures(channel) || page.data?.messages.some(failedElsewhere)
  // These commands take the whole queue, so beside a filter they would do more than the list suggests.
  const returnable = !filter.routingKey && holdsFailures
  return (
    <>
      <Filters>
        <Filter name="state" label="State">
          <option value="">all</option>
          {Object.entries(states).map(([state, title]) => (
            <option key={state} value={state}>
              {title}: {count(counts?.[state as keyof typeof states] ?? 0)}
            </option>
          ))}
        </Filter>
        <Filter name="key" type="search" label="Routing key" />
        {state === 'inFlight' && !asOf && <Filter name="consumer" type="search" label="Consumer" />}
      </Filters>
      <div class="actions">
        <Download
          name={`messages-${name}`}
          route="/v1/queues/{name}/messages"
          input={{ path: { name }, query: { ...filter, cursor: undefined, limit: undefined, payloadLimit: undefined } }}
        />
        <ReturnAll of={channel} over={!returnable} />
        <MoveAll of={channel} over={!!filter.routingKey || (!!state && state !== 'ready')} />
      </div>
      <Response of={page} paged>
        {({ messages }) => (
          <Table
            label={`Messages of ${name}`}
            head={['Message', 'Routing key', 'State', 'Details', ...(asOf ? ['Now'] : []), 'Published', '#Attempts', 'Payload']}
            empty={
              <>
                {state || query.get('key') ? 'The queue has no such message.' : `The queue ${asOf ? 'was' : 'is'} empty.`}{' '}
                {state === 'dead' && !asOf && <MovedDeadLetters of={name} />}
              </>
            }
          >
            {messages.map((message) => (
              <tr key={message.messageId}>
                <td>
                  <MessageLink id={message.messageId} />
                </td>
                <td>
                  <KeyName of={message.routingKey} />
                </td>
                <td>
                  <State of={message.state} />
                </td>
                <td class="whole">
                  <Details of={message} />
                </td>
                {asOf && (
                  <td>
                    <Now id={message.messageId} />
                  </td>
                )}
                <td>
                  <Ago at={message.publishedAt} />
                </td>
                <td class="number">{message.attempts}</td>
                <td class="rest whole">
                  <span class="fold">
                    <Beginning of={message} />
                  </span>
                </td>
              </tr>
            ))}
          </Table>
        )}
      </Response>
    </>
  )
}

/** Names the error queues, which only the list of dead letters knows. */
function MovedDeadLetters({ of: name }: { of: string }) {
  const page = useGet('/v1/queues/{name}/dead-letters', { path: { name }, query: { limit: 1, payload: false } }, { every: 10 })
  return <ErrorQueues names={page.data?.errorQueues} />
}

/** Who has a message, what it waits for, why it died, or where it failed before it was forwarded here. */
function Details({ of }: { of: Schemas['StoredMessage'] }) {
  const { owner, leaseUntil, dueAt, reason, forwardedFrom } = of
  return (
    <>
      {leaseUntil && (
        <>
          <KeyName of={owner} /> <small>lease ends</small> <Ago at={leaseUntil} />
        </>
      )}
      {dueAt && !of.deadKind && (
        <>
          {of.attempts > 0 && 'retry '}due <Ago at={dueAt} />
        </>
      )}
      {reason && <Why of={of} />}
      <DeadKind of={of} />
      {forwardedFrom && <FailedIn of={forwardedFrom} />}
    </>
  )
}

function FailedIn({ of }: { of: Schemas['Forwarding'] }) {
  const waited = hasWaited(of)
  return (
    <>
      <div>
        <span class="quiet">{waited ? 'expired' : 'failed'} in</span> <ChannelLink name={of.channel} /> <Ago at={of.diedAt} />
      </div>
      {!waited && <Why of={of} />}
    </>
  )
}

/** The current state of a message that is shown as of an earlier time. */
function Now({ id }: { id: number }) {
  const message = useGet('/v1/messages/{id}', { path: { id } })
  return message.data ? <State of={message.data.state} cancelled={message.data.cancelled} /> : null
}
