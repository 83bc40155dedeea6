import { Link } from 'wouter-preact'
import { address, call, type Schemas } from '../api'
import { moment } from '../format'
import { useRights } from '../rights'
import { Command, Field } from '../ui/command'
import { whyUnsettled } from '../ui/outcome'
import { Note } from '../ui/page'
import { Purge, Recover } from './dead_letter_commands'
import { Correct } from './message_correct'
import { Restore } from './restore'
import { MoveOne, ReturnOne } from './return'

type Message = Schemas['StoredMessage']
type Member = Schemas['LineageMessage']

/** What can be done with a message in its present state. member is its entry in the lineage, and parent that of its source. */
export function Commands({
  of,
  member,
  parent,
  restorable,
}: {
  of: Message
  member?: Member
  parent?: Member
  restorable: boolean
}) {
  const { channel } = of
  const waits = of.state === 'delayed' || of.state === 'ready'
  // If the user may not read the source, only the broker knows whether the message can return.
  const inErrorQueue =
    member?.cause === 'deadLetter' && (!parent || ['failed', 'returned'].includes(parent.forwarded?.outcome ?? ''))
  const ids = [of.messageId]
  return (
    <>
      {of.state === 'dead' && (
        <>
          <Recover label="Recover" queue={channel} ids={ids} />
          <Correct of={of} />
          <Purge label="Purge" queue={channel} ids={ids} />
        </>
      )}
      <ReturnOne of={of} source={parent?.channel} over={!inErrorQueue || of.state !== 'ready'} />
      <MoveOne of={of} />
      <Restore label="Restore" over={!restorable} queue={channel} of={{ ids }} />
      {of.state === 'discarded' && <Recall of={of} />}
      <TakeAway of={of} over={of.state !== 'inFlight'} />
      <DeliverNow of={of} over={of.state !== 'delayed'} />
      <Change of={of} over={!waits} />
      <Cancel of={of} over={!waits && of.deadKind !== 'held'} />
      <CancelRunning of={of} over={of.state !== 'inFlight'} />
    </>
  )
}

interface Props {
  of: Message
  over: boolean
}

const pathOf = (of: Message) => ({ name: of.channel, id: of.messageId })

const loadOf = (of: Message) => (signal: AbortSignal) =>
  call('get', '/v1/messages/{id}', { path: { id: of.messageId }, query: { payload: false } }, { signal })

const patch = (of: Message, body: Schemas['MessagePatch']) =>
  call('patch', '/v1/queues/{name}/messages/{id}', { path: pathOf(of), body })

/** A message that a consumer has finished with comes back by a recall, which may need a choice in a FIFO queue. */
function Recall({ of: { channel, messageId } }: { of: Message }) {
  const may = useRights()
  const query = { source: channel, target: channel, ids: messageId }
  return may('recover', channel) && <Link href={address('/republish', { query })}>Recall</Link>
}

function DeliverNow({ of, over }: Props) {
  const may = useRights()
  return (
    <Command
      allowed={may('recover', of.channel)}
      over={over}
      label="Deliver now"
      run={async () => {
        await patch(of, { delay: '0s' })
        return 'It is due now.'
      }}
    >
      <p>
        The message does not wait any longer{of.dueAt && ` until ${moment(of.dueAt)}`}. A paused queue, or an earlier message of
        its key in a FIFO queue, still holds it back.
      </p>
    </Command>
  )
}

function Change({ of, over }: Props) {
  const may = useRights()
  return (
    <Command
      allowed={may('recover', of.channel)}
      over={over}
      label="Change"
      title={`Change message ${of.messageId}`}
      load={loadOf(of)}
      fields={({ priority }) => ({ delay: '', priority: String(priority) })}
      edits
      run={async ({ changes: { delay, priority } }) => {
        const now = await patch(of, {
          delay: delay?.trim() || undefined,
          priority: priority === undefined ? undefined : Number(priority),
        })
        return `It is due at ${moment(now.dueAt)}, with priority ${now.priority}.`
      }}
    >
      {({ field }) => (
        <>
          <p>In a FIFO queue it keeps its place: the rest of its routing key waits behind it.</p>
          <Field name="Deliver it in" hint="Such as 30s, 10m or 2h. Leave it empty to keep the time.">
            <input {...field('delay')} />
          </Field>
          <Field name="Priority" hint="0 to 9, or to maxPriority. Higher ones are delivered first. A FIFO queue has 0 only.">
            <input type="number" min="0" max="255" required {...field('priority')} />
          </Field>
        </>
      )}
    </Command>
  )
}

function Cancel({ of, over }: Props) {
  const may = useRights()
  return (
    <Command
      allowed={may('cancel', of.channel)}
      over={over}
      label="Cancel message"
      title={`Cancel message ${of.messageId}`}
      danger
      run={async () => {
        await call('delete', '/v1/queues/{name}/messages/{id}', { path: pathOf(of) })
        return `It has left ${of.channel}.`
      }}
    >
      <p>The message leaves {of.channel}, and no consumer gets it. While the log keeps it, you can restore it on this page.</p>
    </Command>
  )
}

function CancelRunning({ of, over }: Props) {
  const may = useRights()
  return (
    <Command
      allowed={may('cancel', of.channel)}
      over={over}
      label="Cancel running job"
      title={`Cancel message ${of.messageId} while it runs`}
      danger
      run={async () => {
        await call('delete', '/v1/queues/{name}/messages/{id}', { path: pathOf(of), query: { inFlight: true } })
        return `It has left ${of.channel}, and will not be retried.`
      }}
    >
      <p>
        The message leaves {of.channel}, and {of.owner || 'its consumer'} loses the lease. No retry or dead letter follows. In a
        FIFO queue, the next message of its key is delivered at once.
      </p>
      <p>
        Leat's clients cancel the handler, but what it has done stays done. A synchronous Python handler, an AMQP consumer and one
        that polls may finish the work.
      </p>
    </Command>
  )
}

const outcomes = {
  release: 'It goes back to the queue',
  snooze: 'It is snoozed: a consumer gets it later',
  ack: 'It is acked, as if it were processed',
  deadLetter: 'It becomes a dead letter',
}

/** Takes a message away from a consumer that is stuck. */
function TakeAway({ of, over }: Props) {
  const may = useRights()
  return (
    <Command
      allowed={may('consume', of.channel)}
      over={over}
      label="Revoke lease"
      title={`Take message ${of.messageId} away from ${of.owner || 'its consumer'}`}
      load={loadOf(of)}
      fields={{ outcome: 'release' as keyof typeof outcomes, reason: '', delay: '1m' }}
      overtaken={({ current }) => current.state !== 'inFlight' || current.owner !== of.owner}
      run={async ({ current, values: { outcome, reason, delay } }) => {
        const path = { name: of.channel }
        const receipts = [`${current.delivery}:${of.messageId}`]
        const result =
          outcome === 'deadLetter'
            ? await call('post', '/v1/queues/{name}/nack', { path, body: { receipts, action: outcome, reason } })
            : outcome === 'snooze'
              ? await call('post', '/v1/queues/{name}/release', { path, body: { receipts, delay } })
              : await call('post', `/v1/queues/{name}/${outcome}`, { path, body: { receipts } })
        const why = whyUnsettled(result)
        return why ? <Note kind="warn">{why}</Note> : `${outcomes[outcome]}.`
      }}
    >
      {({ values: { outcome }, field }) => (
        <>
          <p>
            The consumer cannot settle the message any more. It may have done the work already, or still do it: look at it first
            if it must not happen twice.
          </p>
          <Field name="What becomes of the message">
            <select {...field('outcome')}>
              {Object.entries(outcomes).map(([value, text]) => (
                <option key={value} value={value}>
                  {text}
                </option>
              ))}
            </select>
          </Field>
          {outcome === 'release' && <p>The attempt does not count. Any consumer may get it next, also the same one.</p>}
          {outcome === 'deadLetter' && (
            <p>In a FIFO queue with circuit breakers, this also holds back the later messages of its key.</p>
          )}
          {outcome === 'snooze' && (
            <Field name="Delay" hint="Such as 30s or 1h. The attempt does not count.">
              <input {...field('delay')} required />
            </Field>
          )}
          {outcome === 'deadLetter' && (
            <Field name="Reason" hint="The log keeps it.">
              <input {...field('reason')} required />
            </Field>
          )}
        </>
      )}
    </Command>
  )
}
