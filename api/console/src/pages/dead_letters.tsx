import { useEffect, useState } from 'preact/hooks'
import { Link, Redirect, useSearchParams } from 'wouter-preact'
import { address, type Schemas } from '../api'
import { count, many, moment } from '../format'
import { useGet } from '../live'
import { Filter, Filters } from '../ui/filters'
import { messagesPath } from '../ui/forwarded'
import { Empty } from '../ui/listing'
import { OwnChannelsOnly, Page, Response, Section, Tabs } from '../ui/page'
import { useCursor } from '../ui/paging'
import { Past, useTime } from '../ui/past'
import { Facts, Table } from '../ui/table'
import { Ago, ChannelLink, KeyName, Trace, Why } from '../ui/value'
import { Circuits } from './circuits'
import type { Chosen } from './dead_letter_commands'
import { Messages, useDeadLetters } from './dead_letter_messages'

const names = ['channel', 'reason', 'detail', 'errorClass', 'routingKey'] as const

const pathOf = (chosen: Chosen, by?: string) => address('/dead-letters', { query: { ...chosen, by } })

export default function DeadLettersPage() {
  const [query] = useSearchParams()
  return query.has('like') ? <GroupOf id={query.get('like') ?? ''} /> : <DeadLetters />
}

/** Leads to the group of a dead letter. The group's own URL stays valid after that message is recovered. */
function GroupOf({ id }: { id: string }) {
  const found = useGet('/v1/dead-letters', { query: { by: 'cause', like: id } })
  return (
    <Page title="Dead letters">
      <Response of={found}>
        {({ groups: [group] }) => {
          if (!group) {
            return <Empty>The group of message {id} was not found.</Empty>
          }
          const { channel, reason, detail = '', errorClass = '' } = group
          return <Redirect replace to={pathOf({ channel, reason, detail, errorClass })} />
        }}
      </Response>
    </Page>
  )
}

/** Dead letters of all queues, in groups. If the URL selects a queue, its messages are listed too. */
function DeadLetters() {
  const [query] = useSearchParams()
  const chosen: Chosen = Object.fromEntries(names.filter((name) => query.has(name)).map((name) => [name, query.get(name)]))
  const { channel, routingKey } = chosen
  const { asOf } = useTime()
  const view = (['errorClass', 'routingKey', 'circuits'] as const).find((v) => v === query.get('by'))
  const circuits = view === 'circuits'
  const by = circuits ? undefined : (view ?? ('cause' as const))
  const page = useDeadLetters(circuits ? {} : chosen)
  const { groups, total } = useCounts({ ...chosen, by }, page, !asOf && !circuits)
  return (
    <Page title="Dead letters" about={total && `${total.complete ? '' : 'more than '}${many(total.messages, 'dead letter')}`}>
      {asOf && channel ? (
        <Past of={channel} />
      ) : (
        <Tabs
          label="Groups"
          of={[
            { text: 'By reason', to: pathOf(chosen), here: !view },
            { text: 'By error class', to: pathOf(chosen, 'errorClass'), here: view === 'errorClass' },
            { text: 'By routing key', to: pathOf(chosen, 'routingKey'), here: view === 'routingKey' },
            { text: 'Circuits', to: pathOf(chosen, 'circuits'), here: circuits },
          ]}
        />
      )}
      {(view === 'routingKey' || circuits) && (
        <Filters label="Filter">
          <Filter name="routingKey" type="search" label="Routing key" />
        </Filters>
      )}
      <Choices chosen={chosen} by={view} />
      {!asOf && !circuits && (
        <Response of={groups} paged="groups">
          {(data) => <Groups of={data} chosen={chosen} byClass={by === 'errorClass'} />}
        </Response>
      )}
      {!channel && !circuits && !!groups.data?.messages && (
        <p class="quiet">Choose a group to list its dead letters, to recover or purge them, or for Download CSV.</p>
      )}
      {!asOf && !circuits && <InErrorQueues of={groups.data?.errorQueues} />}
      {channel && !circuits && <Messages queue={channel} chosen={chosen} page={page} none={total?.messages === 0} />}
      {(channel || circuits) && <Circuits channel={channel} routingKey={routingKey} />}
      {!channel && <OwnChannelsOnly />}
    </Page>
  )
}

type Total = Pick<Schemas['DeadLetterGroups'], 'messages' | 'complete'>

/**
 * Fetches the groups, and says how many dead letters there are. Counting can take a second, so it is repeated less often
 * than the list of messages. Where that list contradicts the count, the list decides until the count has caught up.
 */
function useCounts(query: Chosen & { by?: string }, page: ReturnType<typeof useDeadLetters>, enabled: boolean) {
  const later = useCursor()
  const list = page.isPlaceholderData ? undefined : page.data
  const listed: Total | undefined = list && { messages: list.deadLetters.length, complete: !later && !list.nextCursor }
  const contradicts = (counted?: Total): boolean =>
    !!listed && !!counted && (listed.complete ? counted.messages !== listed.messages : counted.messages < listed.messages)
  const [behind, setBehind] = useState(false)
  const input = { query: { ...query, cursor: useCursor('groups') } }
  const groups = useGet('/v1/dead-letters', input, { every: behind ? 2 : 30, enabled })
  const counted = enabled ? groups.data : undefined
  useEffect(() => setBehind(contradicts(counted)))
  return { groups, total: listed?.complete || contradicts(counted) ? listed : counted }
}

/** The active filters from the URL. Each can be removed. */
function Choices({ chosen, by }: { chosen: Chosen; by?: string }) {
  const { channel, routingKey, ...why } = chosen
  const filters = [
    channel !== undefined && { name: 'Queue', value: channel, rest: { ...chosen, channel: undefined } },
    why.reason !== undefined && { name: 'Reason', value: <Why of={why} />, rest: { channel, routingKey } },
    routingKey !== undefined && {
      name: 'Routing key',
      value: <KeyName of={routingKey} />,
      rest: { ...chosen, routingKey: undefined },
    },
  ].filter((filter) => filter !== false)
  return (
    filters.length > 0 && (
      <ul class="filters" aria-label="Filters">
        {filters.map(({ name, value, rest }) => (
          <li key={name}>
            <small>{name}</small> {value}
            <Link
              href={pathOf(rest, by)}
              aria-label={`Show every ${name.toLowerCase()}`}
              title={`Show every ${name.toLowerCase()}`}
            >
              ✕
            </Link>
          </li>
        ))}
      </ul>
    )
  )
}

/** The failures that their queues have not kept as dead letters. */
function InErrorQueues({ of = [] }: { of?: Schemas['ErrorQueue'][] }) {
  return of.length === 0 ? null : (
    <Section title="Error queues">
      <Table label="Queues with messages that have failed elsewhere" head={['Queue', '#Messages']} empty="">
        {of.map(({ queue, messages, notForwarded = 0 }) => (
          <tr key={queue}>
            <td class="lead">
              <Link href={messagesPath(queue)} class="name">
                {queue}
              </Link>
            </td>
            <td class="number">{count(messages - notForwarded)}</td>
          </tr>
        ))}
      </Table>
    </Section>
  )
}

function Groups({ of, chosen, byClass }: { of: Schemas['DeadLetterGroups']; chosen: Chosen; byClass: boolean }) {
  const [only] = of.groups
  if (only?.messages === of.messages && chosen.channel && chosen.reason) {
    return <OneGroup of={only} />
  }
  if (of.messages === 0 && chosen.channel) {
    return null // the message list shows the empty state
  }
  const keys = only?.routingKey !== undefined
  return (
    <>
      <Table
        label="Groups of dead letters"
        head={[...(keys ? ['Routing key'] : []), 'Reason', 'Queue', '#Messages', 'Latest']}
        empty={Object.keys(chosen).length > 0 ? 'There are no such dead letters now.' : 'There are no dead letters.'}
      >
        {of.groups.map((group) => {
          const { channel, reason, detail = '', errorClass = '', routingKey } = group
          const to = pathOf({ channel, reason, detail: byClass ? chosen.detail : detail, errorClass, routingKey })
          return (
            <tr key={to}>
              {keys && (
                <td>
                  <KeyName of={routingKey} />
                </td>
              )}
              <td class="lead">
                <Link href={to}>
                  <Why of={group} />
                </Link>
              </td>
              <td>
                <ChannelLink name={channel} />
              </td>
              <td class="number">{count(group.messages)}</td>
              <td>
                <Ago at={group.lastAt} />
              </td>
            </tr>
          )
        })}
      </Table>
      {!of.complete && (
        <p class="quiet">There are too many dead letters to count them all in a second. Choose a group to see more of it.</p>
      )}
    </>
  )
}

/** When a group's messages were dead-lettered, and the full error text if the filter truncates it. */
function OneGroup({ of: { firstAt, lastAt, detail } }: { of: Schemas['DeadLetterGroup'] }) {
  return (
    <>
      <Facts of={{ First: moment(firstAt), Last: moment(lastAt) }} />
      <Trace of={detail} />
    </>
  )
}
