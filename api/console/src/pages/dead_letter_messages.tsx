import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import { useSearchParams } from 'wouter-preact'
import type { Schemas } from '../api'
import { count, many } from '../format'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Download } from '../ui/download'
import { ErrorQueues } from '../ui/forwarded'
import { Response, Section } from '../ui/page'
import { Beginning, Content } from '../ui/payload'
import { Table, useSelection } from '../ui/table'
import { Ago, DeadKind, KeyName, MessageLink, Why } from '../ui/value'
import { type Chosen, Purge, Recover } from './dead_letter_commands'

export const most = 100 // maximum number of groups shown

/** How many dead letters were counted. */
export function Total({ of }: { of: Schemas['DeadLetterGroups'] }) {
  return <>{of.complete ? many(of.messages, 'dead letter') : `more than ${count(of.messages)} dead letters`}</>
}

type DeadLetter = Schemas['StoredMessage']

interface Selection {
  queue: string
  chosen: Chosen
  /** Whether the page has counted no dead letters. */
  none: boolean
}

/** The chosen dead letters of a queue, and the commands for some or all of them. */
export function Messages({ queue, chosen, none }: Selection) {
  const may = useRights()
  const [query] = useSearchParams()
  const { channel: _, ...filter } = chosen
  const asOf = query.get('asOf') ?? undefined
  const page = useGet(
    '/v1/queues/{name}/dead-letters',
    {
      path: { name: queue },
      query: { ...filter, asOf, limit: 50, payloadLimit: 300, cursor: query.get('cursor') ?? undefined },
    },
    { every: asOf ? 0 : 10 },
  )
  const { selected, box, clear } = useSelection((letter: DeadLetter) => letter.messageId)
  const why = !chosen.reason || chosen.detail === undefined || chosen.detail.includes('*') // whether the listed messages can have different reasons
  const selects = !asOf && may('recover', queue)
  const selection = { queue, chosen, ids: selected.map(({ messageId }) => messageId), disabled: none, done: clear }
  return (
    <Section
      title="Messages"
      actions={
        <>
          <Download
            name={`dead-letters-${queue}`}
            route="/v1/queues/{name}/dead-letters"
            input={{ path: { name: queue }, query: { ...filter, asOf } }}
          />
          <Recover {...selection} />
          <Purge {...selection} />
        </>
      }
    >
      <Response of={page} paged>
        {({ deadLetters, errorQueues }) => (
          <Table
            stacked
            label="Dead letters"
            head={[
              ...(selects ? [box('Select all on this page', deadLetters)] : []),
              ...['Message', 'Routing key', 'Failed', '#Attempts', ...(why ? ['Reason'] : []), 'Payload'],
            ]}
            empty={
              <>
                There are none now. <ErrorQueues names={errorQueues} />
              </>
            }
          >
            {deadLetters.map((letter) => (
              <Row
                key={letter.messageId}
                of={letter}
                why={why}
                select={selects ? box(`Select message ${letter.messageId}`, [letter]) : undefined}
              />
            ))}
          </Table>
        )}
      </Response>
    </Section>
  )
}

function Row({ of, why, select }: { of: DeadLetter; why: boolean; select?: VNode }) {
  const [open, setOpen] = useState(false)
  const whole = useGet('/v1/messages/{id}', { path: { id: of.messageId } }, { enabled: open })
  return (
    <>
      <tr>
        {select && <td class="pick">{select}</td>}
        <td data-label="Message">
          <MessageLink id={of.messageId} />
        </td>
        <td data-label="Routing key">
          <KeyName of={of.routingKey} />
        </td>
        <td data-label="Failed">
          {of.diedAt && <Ago at={of.diedAt} />}
          <DeadKind of={of} />
        </td>
        <td data-label="Attempts" class="number">
          {of.attempts}
        </td>
        {why && (
          <td class="whole">
            <Why of={of} />
          </td>
        )}
        <td class="rest whole">
          <button type="button" class="fold" aria-expanded={open} onClick={() => setOpen(!open)}>
            <Beginning of={of} />
          </button>
        </td>
      </tr>
      {open && (
        <tr>
          <td class="whole" colSpan={why ? 7 : 6}>
            <Response of={whole}>{(message) => <Content of={message} />}</Response>
          </td>
        </tr>
      )}
    </>
  )
}
