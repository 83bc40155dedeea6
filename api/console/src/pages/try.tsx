import { useMutation } from '@tanstack/preact-query'
import type { ComponentChildren } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import { call, type Refusal, type Schemas } from '../api'
import { moment, span } from '../format'
import { RawJSON } from '../json'
import { faultOf } from '../json_fault'
import { refresh, useGet } from '../live'
import { useRights } from '../rights'
import { Field } from '../ui/command'
import { Snippets } from '../ui/copy'
import { Note, Refused, Section } from '../ui/page'
import { Content } from '../ui/payload'
import { Facts } from '../ui/table'
import { ChannelLinks, MessageLink } from '../ui/value'
import { base64, isJSON, type Lines, pollLines, publishLines, type Settlement, settleLines } from './lines'
import type { Draft } from './lines_scripts'

type Channel = Schemas['Channel']

/** Forms to publish and receive a message by hand, next to equivalent code snippets. */
export default function Try({ channel }: { channel: Channel }) {
  const may = useRights()
  const session = useGet('/v1/session', {})
  const secured = !!session.data?.user
  return (
    <>
      {may('publish', channel.name) && <Publish channel={channel} secured={secured} />}
      {channel.kind === 'queue' && may('consume', channel.name) && <Take queue={channel} secured={secured} />}
    </>
  )
}

/** A form that runs a call, with the result below it and equivalent code snippets beside it. */
function Action({
  label,
  lines,
  run,
  children,
}: {
  label: string
  lines: Lines | undefined
  run: () => Promise<ComponentChildren>
  children: ComponentChildren
}) {
  const action = useMutation<ComponentChildren, Refusal>({ mutationFn: run, onSettled: () => refresh() })
  return (
    <div class="beside">
      <form
        onSubmit={(event) => {
          event.preventDefault()
          action.mutate()
        }}
      >
        {children}
        <div class="row">
          <button type="submit" class="main" disabled={action.isPending}>
            {label}
          </button>
        </div>
        <div role="status">{action.data && <Note kind="good">{action.data}</Note>}</div>
        {action.error && <Refused error={action.error} />}
      </form>
      {lines && <Snippets of={{ ...lines }} />}
    </div>
  )
}

const empty: Draft = {
  payload: '{"order":4711}',
  contentType: 'application/json',
  routingKey: '',
  headers: '',
  priority: '',
  delay: '',
  ttl: '',
  dedupId: '',
}

const duration = String.raw`(\d+(\.\d+)?(h|m|s|ms))+`

function Publish({ channel, secured }: { channel: Channel; secured: boolean }) {
  const [written, setWritten] = useState(empty)
  const json = isJSON(written.contentType)
  const draft = json ? { ...written, payload: written.payload.trim() } : written
  // Report a JSON error's line and column in the payload as typed, not in the trimmed copy that is published.
  const noPayload = json && faultOf(draft.payload) ? faultOf(written.payload, 'For a text, change the content type.') : ''
  const noHeaders = draft.headers ? faultOf(draft.headers) : ''
  const field = (name: keyof Draft) => ({
    value: written[name],
    onInput: (e: { currentTarget: { value: string } }) => setWritten({ ...written, [name]: e.currentTarget.value }),
  })

  async function publish() {
    const { payload, headers, priority, ...rest } = draft
    const message = {
      ...Object.fromEntries(Object.entries(rest).filter(([, value]) => value !== '')),
      payloadBase64: base64(payload),
      headers: headers === '' ? undefined : new RawJSON(headers),
      priority: Number(priority),
    }
    const response = await call('post', '/v1/channels/{name}/messages', {
      path: { name: channel.name },
      body: { messages: [message] },
    })
    return <Published channel={channel} message={response.messages[0] as Schemas['Published']} delay={draft.delay} />
  }

  return (
    <Section title="Publish a message">
      <Action
        label="Publish"
        lines={noPayload || noHeaders ? undefined : publishLines(channel.name, draft, secured)}
        run={publish}
      >
        <Field name="Payload" hint={noPayload}>
          <textarea {...field('payload')} ref={(e) => e?.setCustomValidity(noPayload)} spellcheck={false} />
        </Field>
        <div class="fields">
          <Field name="Content type">
            <input {...field('contentType')} required list="content-types" />
          </Field>
          <datalist id="content-types">
            <option>application/json</option>
            <option>text/plain; charset=utf-8</option>
          </datalist>
          <Field name="Routing key">
            <input {...field('routingKey')} maxLength={255} />
          </Field>
          <Field name="Dedup ID">
            <input {...field('dedupId')} maxLength={255} />
          </Field>
          {channel.kind !== 'stream' && (
            <>
              <Field name="Delay">
                <input {...field('delay')} pattern={duration} placeholder="10s or 1h30m" />
              </Field>
              <Field name="TTL">
                <input {...field('ttl')} pattern={duration} placeholder="never" />
              </Field>
            </>
          )}
          {channel.kind !== 'stream' && channel.mode !== 'fifo' && (
            <Field name="Priority">
              <input {...field('priority')} type="number" min="0" max="255" placeholder="0" />
            </Field>
          )}
        </div>
        <Field name="Headers" hint={noHeaders}>
          <input {...field('headers')} ref={(e) => e?.setCustomValidity(noHeaders)} placeholder='{"traceId":"a1"}' />
        </Field>
      </Action>
    </Section>
  )
}

/** Says where a published message went. */
function Published({ channel, message, delay }: { channel: Channel; message: Schemas['Published']; delay: string }) {
  const link = <MessageLink id={message.messageId as number} />
  return (
    <>
      {message.duplicate ? (
        <>Message {link} has this dedup id and the same content already. Nothing new was stored.</>
      ) : message.deadLettered ? (
        <>Message {link} was dead-lettered immediately, because the circuit of its routing key is not closed.</>
      ) : message.offset !== undefined ? (
        <>
          Message {link} is in the stream, at offset {message.offset}.
        </>
      ) : (
        <>
          Message {link} is published to {channel.name}
          {delay && `, and comes in ${delay}`}.
        </>
      )}
      {channel.kind === 'exchange' && message.routedTo.length === 0 && <p>No link takes it, so no channel has a copy.</p>}
      {message.routedTo.length > 0 && (
        <p>
          Links copied it to <ChannelLinks names={message.routedTo} />.
        </p>
      )}
      {message.deadLetteredIn && (
        <p>
          It was dead-lettered in <ChannelLinks names={message.deadLetteredIn} />, whose circuits are not closed.
        </p>
      )}
    </>
  )
}

function Take({ queue, secured }: { queue: Channel; secured: boolean }) {
  const [lease, setLease] = useState('5m')
  const [routingKey, setRoutingKey] = useState('')
  const [delivery, setDelivery] = useState<Schemas['Delivery']>()
  const [settled, setSettled] = useState<ComponentChildren>()

  async function take() {
    const { deliveries } = await call('post', '/v1/queues/{name}/poll', {
      path: { name: queue.name },
      body: { max: 1, lease, routingKeys: routingKey ? [routingKey] : undefined },
    })
    setDelivery(deliveries[0])
    setSettled(undefined)
    const { paused } = queue.policy ?? {}
    return deliveries.length === 0 && (paused ? `The queue is paused: ${paused}` : 'No message is ready.')
  }

  return (
    <Section title="Poll">
      <div role="status">{settled}</div>
      {delivery ? (
        <Taken
          key={delivery.receipt}
          delivery={delivery}
          lease={lease}
          secured={secured}
          done={(result) => {
            setSettled(result)
            setDelivery(undefined)
          }}
        />
      ) : (
        <Action label="Poll one message" lines={pollLines(queue.name, lease, routingKey, secured)} run={take}>
          <div class="fields">
            <Field name="Lease" hint="After this time another consumer gets the message.">
              <input value={lease} onInput={(e) => setLease(e.currentTarget.value)} required pattern={duration} />
            </Field>
            <Field name="Routing key" hint="Empty: any message.">
              <input value={routingKey} onInput={(e) => setRoutingKey(e.currentTarget.value)} maxLength={255} />
            </Field>
          </div>
        </Action>
      )}
    </Section>
  )
}

const settlements: Record<Settlement, [string, string]> = {
  ack: ['Ack: it is processed', 'is acked, and has left the queue.'],
  release: ['Release: the attempt does not count', 'is in the queue again.'],
  retry: [
    'Retry: it has failed, and comes again later',
    'comes again after a delay, or is a dead letter if this was its last attempt.',
  ],
  deadLetter: ['Dead-letter it', 'is a dead letter.'],
  extend: ['Extend the lease', ''],
}

/** A message that the user has received and not yet settled. */
function Taken({
  delivery,
  lease,
  secured,
  done,
}: {
  delivery: Schemas['Delivery']
  lease: string
  secured: boolean
  done: (result: ComponentChildren) => void
}) {
  const [action, setAction] = useState<Settlement>('ack')
  const [reason, setReason] = useState('')
  const [until, setUntil] = useState(delivery.leaseUntil)
  const { channel, receipt } = delivery
  const path = { name: channel }
  const receipts = [receipt]

  async function settle() {
    const result = await (action === 'extend'
      ? call('post', '/v1/queues/{name}/extend', { path, body: { receipts, lease } })
      : action === 'retry' || action === 'deadLetter'
        ? call('post', '/v1/queues/{name}/nack', { path, body: { receipts, action, reason } })
        : call('post', `/v1/queues/{name}/${action}`, { path, body: { receipts } }))
    if (result.failed[0]) {
      done(<Note kind="warn">{result.failed[0].detail}</Note>)
      return
    }
    if (result.leaseUntil) {
      setUntil(result.leaseUntil)
      return 'The lease is extended.'
    }
    done(
      <Note kind="good">
        Message <MessageLink id={delivery.messageId} /> {settlements[action][1]}
      </Note>,
    )
  }

  return (
    <>
      <Facts
        of={{
          Message: <MessageLink id={delivery.messageId} />,
          'Routing key': delivery.routingKey || undefined,
          Attempt: delivery.attempt,
          Published: moment(delivery.publishedAt),
          'Lease ends in': <Left until={until} />,
        }}
      />
      <Content of={delivery} />
      <Action label="Settle" lines={settleLines(channel, receipt, action, { reason, lease }, secured)} run={settle}>
        <Field name="What to do with it">
          <select value={action} onChange={(e) => setAction(e.currentTarget.value as Settlement)}>
            {Object.entries(settlements).map(([action, [text]]) => (
              <option key={action} value={action}>
                {text}
              </option>
            ))}
          </select>
        </Field>
        {(action === 'retry' || action === 'deadLetter') && (
          <Field name="Reason" hint="Who looks at the message later reads it.">
            <input value={reason} onInput={(e) => setReason(e.currentTarget.value)} />
          </Field>
        )}
      </Action>
    </>
  )
}

/** The time that a lease has left. */
function Left({ until }: { until: string }) {
  const [now, setNow] = useState(Date.now())
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 1000)
    return () => clearInterval(timer)
  }, [])
  const seconds = Math.round((Date.parse(until) - now) / 1000)
  return seconds > 0 ? (
    <time dateTime={until}>{span(seconds)}</time>
  ) : (
    <>The lease is over. The queue delivers the message again.</>
  )
}
