import type { ComponentChildren } from 'preact'
import { useContext, useEffect, useState } from 'preact/hooks'
import { milliseconds } from '../../../client/typescript/src/duration'
import { call, knownLog, type Schemas } from '../api'
import { moment, span } from '../format'
import { parse, RawJSON, write } from '../json'
import { faultOf } from '../json_fault'
import { useGet } from '../live'
import { Session, useRights } from '../rights'
import { Field } from '../ui/command'
import { Snippets } from '../ui/copy'
import { Failure, ignoreDoubleClick, useSending, whyUnsettled } from '../ui/outcome'
import { Note, Response, Section } from '../ui/page'
import { Content } from '../ui/payload'
import { Facts } from '../ui/table'
import { ChannelLinks, MessageLink } from '../ui/value'
import { base64, isJSON, type Lines, pollLines, publishLines, type Settlement, settleLines } from './lines'
import type { Draft } from './lines_scripts'

type Channel = Schemas['Channel']

/** Forms to publish and receive a message by hand, next to equivalent code snippets. */
export default function Try({ channel }: { channel: Channel }) {
  const may = useRights()
  const secured = !!useContext(Session).user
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
  ifUnknown,
  children,
}: {
  label: string
  lines: Lines | undefined
  run: () => Promise<ComponentChildren>
  /** What to do if the response is lost. */
  ifUnknown: string
  children: ComponentChildren
}) {
  const { running, result, error, send } = useSending<ComponentChildren>()
  return (
    <div class="beside">
      <form
        onClickCapture={ignoreDoubleClick}
        onSubmit={(event) => {
          event.preventDefault()
          send(run)
        }}
      >
        {children}
        <div class="row">
          <button type="submit" class="main" disabled={!!running}>
            {label}
          </button>
        </div>
        <div role="status">{result && <Note kind="good">{result}</Note>}</div>
        {error && <Failure error={error}>{ifUnknown}</Failure>}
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

const isDuration = (text: string): boolean => text === '' || milliseconds(text) >= 0

/** The attributes of an input that takes a duration. */
const duration = (text: string) => ({
  ref: (input: HTMLInputElement | null) =>
    input?.setCustomValidity(isDuration(text) ? '' : 'Write a duration, such as 10s, 1h30m or 1d.'),
})

/** Writes a duration in hours, minutes and seconds, which all the languages of the snippets read alike. */
function spelled(text: string): string {
  const ms = Math.round(milliseconds(text))
  const parts = { h: Math.floor(ms / 3_600_000), m: Math.floor(ms / 60_000) % 60, s: (ms % 60_000) / 1000 }
  return (
    text &&
    (Object.entries(parts)
      .map(([unit, n]) => (n ? n + unit : ''))
      .join('') ||
      '0s')
  )
}

function Publish({ channel, secured }: { channel: Channel; secured: boolean }) {
  const [written, setWritten] = useState(empty)
  const json = isJSON(written.contentType)
  const draft = json ? { ...written, payload: written.payload.trim() } : written
  // Report a JSON error's line and column in the payload as typed, not in the trimmed copy that is published.
  const noPayload = json && faultOf(draft.payload) ? faultOf(written.payload, 'For a text, change the content type.') : ''
  const noHeaders = draft.headers ? faultOf(draft.headers) : ''
  const valid = !noPayload && !noHeaders && isDuration(draft.delay) && isDuration(draft.ttl)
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
        lines={
          valid
            ? publishLines(channel.name, { ...draft, delay: spelled(draft.delay), ttl: spelled(draft.ttl) }, secured)
            : undefined
        }
        ifUnknown="Look for the message before you publish it again. A dedup ID makes a repetition harmless."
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
                <input {...field('delay')} {...duration(draft.delay)} placeholder="10s, 1h30m or 1d" />
              </Field>
              <Field name="TTL">
                <input {...field('ttl')} {...duration(draft.ttl)} placeholder="never" />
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
  const link = <MessageLink id={message.messageId as number} channel={channel.name} />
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

/** A delivery, with the lease that was asked for. Only the page that has polled it has its content. */
type Held = Schemas['Delivery'] & { lease: string; restored?: boolean }

/** Keeps a delivery for as long as the browser's tab, so that it can be settled after a visit to other pages. */
function useHeld(queue: string): [Held | undefined, (held?: Held) => void] {
  const key = write(['delivery', knownLog, useContext(Session).user, queue])
  const [held, setHeld] = useState(() => {
    const kept = parse(sessionStorage.getItem(key) ?? 'null') as Held | null
    return kept && Date.parse(kept.leaseUntil) > Date.now() ? kept : undefined
  })
  function keep(next?: Held) {
    setHeld(next)
    if (next) {
      const { payload, payloadBase64, headers, ...rest } = next // an erasure would not reach the browser's storage
      sessionStorage.setItem(key, write({ ...rest, restored: true }))
    } else {
      sessionStorage.removeItem(key)
    }
  }
  return [held, keep]
}

function Take({ queue, secured }: { queue: Channel; secured: boolean }) {
  const [lease, setLease] = useState('5m')
  const [routingKey, setRoutingKey] = useState('')
  const [delivery, setDelivery] = useHeld(queue.name)
  const [settled, setSettled] = useState<ComponentChildren>()

  async function take() {
    const { deliveries } = await call('post', '/v1/queues/{name}/poll', {
      path: { name: queue.name },
      body: { max: 1, lease, routingKeys: routingKey ? [routingKey] : undefined },
    })
    setDelivery(deliveries[0] && { ...deliveries[0], lease: spelled(lease) })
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
          secured={secured}
          extended={(leaseUntil) => setDelivery({ ...delivery, leaseUntil })}
          done={(result) => {
            setSettled(result)
            setDelivery(undefined)
          }}
        />
      ) : (
        <Action
          label="Poll one message"
          lines={lease && isDuration(lease) ? pollLines(queue.name, spelled(lease), routingKey, secured) : undefined}
          ifUnknown="A message that it has delivered comes again when the lease ends."
          run={take}
        >
          <div class="fields">
            <Field name="Lease" hint="After this time another consumer gets the message.">
              <input value={lease} onInput={(e) => setLease(e.currentTarget.value)} required {...duration(lease)} />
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
  secured,
  extended,
  done,
}: {
  delivery: Held
  secured: boolean
  extended: (until: string) => void
  done: (result: ComponentChildren) => void
}) {
  const may = useRights()
  const [action, setAction] = useState<Settlement>('ack')
  const [reason, setReason] = useState('')
  const { channel, receipt, lease } = delivery
  const path = { name: channel }
  const receipts = [receipt]

  async function settle() {
    const result = await (action === 'extend'
      ? call('post', '/v1/queues/{name}/extend', { path, body: { receipts, lease } })
      : action === 'retry' || action === 'deadLetter'
        ? call('post', '/v1/queues/{name}/nack', { path, body: { receipts, action, reason } })
        : call('post', `/v1/queues/{name}/${action}`, { path, body: { receipts } }))
    const why = whyUnsettled(result)
    if (why) {
      done(<Note kind="warn">{why}</Note>)
      return
    }
    if (result.leaseUntil) {
      extended(result.leaseUntil)
      return 'The lease is extended.'
    }
    done(
      <Note kind="good">
        Message <MessageLink id={delivery.messageId} channel={channel} /> {settlements[action][1]}
      </Note>,
    )
  }

  return (
    <>
      <Facts
        of={{
          Message: <MessageLink id={delivery.messageId} channel={channel} />,
          'Routing key': delivery.routingKey || undefined,
          Attempt: delivery.attempt,
          Published: moment(delivery.publishedAt),
          'Lease ends in': <Left until={delivery.leaseUntil} />,
        }}
      />
      {delivery.restored ? may('read', channel) && <Stored id={delivery.messageId} /> : <Content of={delivery} />}
      <Action
        label="Settle"
        lines={settleLines(channel, receipt, action, { reason, lease }, secured)}
        run={settle}
        ifUnknown="It is safe to repeat it."
      >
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

function Stored({ id }: { id: number }) {
  const message = useGet('/v1/messages/{id}', { path: { id } })
  return <Response of={message}>{(message) => <Content of={message} />}</Response>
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
