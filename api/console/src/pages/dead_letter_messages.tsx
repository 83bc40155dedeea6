import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { Schemas } from '../api'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Download } from '../ui/download'
import { ErrorQueues } from '../ui/forwarded'
import { Response, Section } from '../ui/page'
import { useCursor } from '../ui/paging'
import { useTime } from '../ui/past'
import { Beginning, Content } from '../ui/payload'
import { useSelection } from '../ui/selection'
import { Table } from '../ui/table'
import { Ago, DeadKind, KeyName, MessageLink, Why } from '../ui/value'
import { type Chosen, Purge, Recover } from './dead_letter_commands'

type DeadLetter = Schemas['StoredMessage']

/** Fetches the page of the chosen dead letters that the address names, if a queue is among the choices. */
export function useDeadLetters({ channel = '', ...filter }: Chosen) {
  const { asOf } = useTime()
  const query = { ...filter, asOf, limit: 50, payloadLimit: 300, cursor: useCursor() }
  return useGet(
    '/v1/queues/{name}/dead-letters',
    { path: { name: channel }, query },
    { every: asOf ? 0 : 10, enabled: !!channel },
  )
}

interface Props {
  queue: string
  chosen: Chosen
  page: ReturnType<typeof useDeadLetters>
  /** Whether no page has a dead letter. */
  none: boolean
}

/** The chosen dead letters of a queue, and the commands for some or all of them. */
export function Messages({ queue, chosen, page, none }: Props) {
  const may = useRights()
  const { asOf } = useTime()
  const { channel: _, ...filter } = chosen
  const { selected, box, bar, clear } = useSelection(page, page.data?.deadLetters ?? [], (letter) => letter.messageId)
  const why = !chosen.reason || chosen.detail === undefined || chosen.detail.includes('*') // whether the listed messages can have different reasons
  const selects = !asOf && may('recover', queue)
  // These are separate commands, so that the one for a selection never turns into the one for all.
  const all = { queue, chosen, ids: [], disabled: none || selected.length > 0 }
  const some = { queue, chosen, ids: selected.map(({ messageId }) => messageId), done: clear }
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
          <Recover {...all} />
          <Purge {...all} />
        </>
      }
    >
      <Response of={page} paged>
        {({ deadLetters, errorQueues }) => (
          <Table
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
      {bar(
        <>
          <Recover {...some} />
          <Purge {...some} />
        </>,
      )}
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
        <td>
          <MessageLink id={of.messageId} channel={of.channel} />
        </td>
        <td>
          <KeyName of={of.routingKey} />
        </td>
        <td>
          {of.diedAt && <Ago at={of.diedAt} />}
          <DeadKind of={of} />
        </td>
        <td class="number">{of.attempts}</td>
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
