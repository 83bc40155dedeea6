import type { ComponentChildren } from 'preact'
import { useEffect } from 'preact/hooks'
import { Link, useParams, useSearchParams } from 'wouter-preact'
import { address, type Schemas } from '../api'
import { moment } from '../format'
import { write } from '../json'
import { useGet } from '../live'
import { dataOf, type Event } from '../ui/event'
import { Loading, Note, Page, Refused, Response, Section } from '../ui/page'
import { Content, isErased } from '../ui/payload'
import { Facts } from '../ui/table'
import { Ago, ChannelLink, channelPath, deadKinds, gist, leftByReturn, MessageLink, State, Trace, verbOf } from '../ui/value'
import { Commands } from './message_commands'
import { MessageFlow } from './message_flow'
import { Arrival, Forward, Return } from './message_forwarded'
import { Life, useHistory } from './message_history'
import { ProofFile } from './message_proof'

type Message = Schemas['StoredMessage']
type Member = Schemas['LineageMessage']

/** A message's history, lineage and available actions. */
export default function MessagePage() {
  const path = useParams() as unknown as { id: number } // not validated here: the broker rejects a non-numeric id
  const message = useGet('/v1/messages/{id}', { path, query: { payload: false } }, { every: 5 })
  if (!message.data) {
    return (
      <Page title={`Message ${path.id}`}>
        {message.error?.status === 403 ? (
          <Note kind="bad">To see this message, you need the right read on its channel.</Note>
        ) : (
          <Response of={message}>{() => null}</Response>
        )}
      </Page>
    )
  }
  return <Response of={message}>{(message) => <Story key={message.messageId} of={message} />}</Response>
}

function Story({ of: message }: { of: Message }) {
  const { messageId: id, state } = message
  const [query] = useSearchParams()
  const cursor = query.get('copies') ?? undefined
  const family = useGet('/v1/messages/{id}/lineage', { path: { id }, query: { cursor } }, { every: 30 })
  useEffect(() => {
    family.refetch({ cancelRefetch: false })
  }, [write(message)])
  // A user who may not read every channel of the lineage can still read the message itself.
  const alone = family.error?.status === 403
  const members = alone ? [] : (family.data?.messages ?? [])
  const own = members.find((m) => m.messageId === id)
  const { events, complete, error } = useHistory(message, own, alone)
  const origin = members.find((m) => m.messageId === message.originMessageId && m !== own)?.events ?? events
  const parent = members.find((m) => m.messageId === own?.parentMessageId)
  const erasure = origin.find((e) => e.kind === 'message.erased') // the origin has the payload of its copies, too
  const erased = !!erasure || isErased(message)
  const copies = members.filter((m) => m.parentMessageId === id)
  const successor = copies.findLast((m) => m.cause === 'republish' && m.channel === message.channel)
  const restorable = ['purged', 'expired'].includes(state)
  const failed = state === 'dead' || own?.forwarded?.outcome === 'failed'
  return (
    <Page
      title={`Message ${id}`}
      about={<State of={state} cancelled={message.cancelled} moved={own} />}
      actions={<Commands of={message} member={own} parent={parent} restorable={restorable && !erased && !successor} />}
    >
      {events.length > 0 && (
        <Note kind={failed ? 'warn' : state === 'acked' ? 'good' : 'plain'}>
          <Now of={message} member={own} erased={erased} events={complete ? events : []} copies={copies} />{' '}
          {successor && <Successor of={successor} verb={restorable ? 'restored' : 'republished'} />}
          {erasure && <Erased by={erasure} />}
          {own && <Arrival of={own} parent={parent} />}
        </Note>
      )}
      {family.data?.pointFailures?.map(({ messageId, channel, point, error }) => (
        <Note key={`${messageId} ${point}`} kind="warn">
          Point <Link href={address(channelPath(channel), { query: { tab: 'points', point } })}>{point}</Link> of {channel} has
          not processed {messageId === id ? 'it' : `message ${messageId}`}: {error}
        </Note>
      ))}
      <Trace of={state === 'dead' ? message.detail : own?.forwarded?.error} />
      <MessageFlow of={message} />
      <div class="beside">
        <Section title="History">
          <Life of={events} member={own} />
          {error ? <Refused error={error} /> : !complete && (alone || own) && <Loading />}
          {alone ? (
            <p class="quiet">Its origin and copies are not here, because you may not read all of their channels.</p>
          ) : (
            <Response of={family}>
              {() =>
                members.length > 1 && (
                  <>
                    <h3>Lineage</h3>
                    <Family of={members} here={id} />
                  </>
                )
              }
            </Response>
          )}
          <ProofFile of={id} />
        </Section>
        <Stored of={message} published={origin[0]} erased={erased} />
      </div>
    </Page>
  )
}

/**
 * Returns the event that put the message into its state. There is none if the history ends otherwise: it may be older than
 * the state, and then it names the wrong consumer.
 */
function causeOf({ state, diedAt }: Message, events: Event[]): Event | undefined {
  const last = events.findLast((e) => e.kind.startsWith('message.') && !['message.routed', 'message.erased'].includes(e.kind))
  const fits = diedAt
    ? last?.kind === 'message.dead_lettered' && Date.parse(last.at) === Date.parse(diedAt)
    : last?.kind === `message.${state}`
  return fits ? last : undefined
}

interface NowProps {
  of: Message
  member?: Member
  events: Event[]
  copies: Member[]
  erased: boolean
}

/** Says in a sentence where the message is now, and why. events is its whole history, or empty. */
function Now({ of, member, events, copies, erased }: NowProps) {
  const kept = !erased && ' The log still has it.'
  const last = causeOf(of, events)
  const who = last?.actor && last.actor !== 'leat' ? last.actor : undefined
  const ago = last && <Ago at={last.at} />
  const { correction } = dataOf(last)
  const copy = copies.findLast((m) => m.cause === 'redrive')
  switch (of.state) {
    case 'dead':
      return <Death of={of} cause={last} />
    case 'inFlight':
      return (
        <>
          {of.owner || 'A consumer'} has it, for the {nth(of.attempts)} attempt. The lease ends{' '}
          {of.leaseUntil && <Ago at={of.leaseUntil} />}.
        </>
      )
    case 'delayed':
    case 'ready':
      return <Waiting of={of} events={events} />
    case 'acked':
      return (
        <>
          Done: {who ?? 'a consumer'} acked it {ago}.
        </>
      )
    case 'streamed':
      return (
        <>
          It stays in the stream <ChannelLink name={of.channel} /> at offset {of.offset}, and each consumer reads it at its own
          pace.
        </>
      )
    case 'trimmed':
      return (
        <>
          The stream <ChannelLink name={of.channel} /> has removed it, because of its retention.{kept}
        </>
      )
    case 'routed':
      return (
        <>
          The exchange <ChannelLink name={of.channel} /> has sent copies of it along its links. Its lineage shows what became of
          them.
        </>
      )
    case 'unroutable':
      return (
        <>
          No link of the exchange <ChannelLink name={of.channel} /> took it, so it is in no queue.
        </>
      )
    case 'redriven':
      if (member?.forwarded) {
        const made = copies.filter((m) => m.cause === 'deadLetter' && member.forwarded?.to?.includes(m.channel))
        return <Forward of={member.forwarded} queue={of.channel} at={last?.at} copies={made} />
      }
      if (member?.returned && leftByReturn(member)) {
        return <Return of={member.returned} as={copy} />
      }
      if (correction) {
        return (
          <>
            {who ?? 'Somebody'} corrected it {ago}: message <MessageLink id={correction} /> replaces it.
          </>
        )
      }
      return (
        <>
          {who ? `${who} recovered it` : 'It was recovered'} into {String(dataOf(last).to ?? 'another channel')} {ago}
          {copy && (
            <>
              , as message <MessageLink id={copy.messageId} />
            </>
          )}
          .
        </>
      )
    case 'expired':
      return <>Nobody took it in time: it expired {ago}.</>
    case 'deleted':
      return <>It was deleted with its channel {of.channel}.</>
    default: // the message was discarded or purged
      return (
        <>
          {last ? `${who ?? 'The broker'} removed it` : 'It was removed'} from <ChannelLink name={of.channel} /> {ago}
          {dataOf(last).reason && `: ${dataOf(last).reason}`}.{kept}
        </>
      )
  }
}

/** Says who has put a copy of the message back into its channel. */
function Successor({ of: { messageId, events }, verb }: { of: Member; verb: string }) {
  const [copied] = events
  return (
    <>
      {copied?.actor ?? 'Somebody'} {verb} it {copied && <Ago at={copied.at} />}, as message <MessageLink id={messageId} />.{' '}
    </>
  )
}

function Erased({ by }: { by: Event }) {
  return (
    <>
      {by.actor} erased its payload and headers <Ago at={by.at} />. Nobody can bring them back.
    </>
  )
}

const nth = (n: number) => `${n}${n % 100 > 10 && n % 100 < 14 ? 'th' : (['th', 'st', 'nd', 'rd'][n % 10] ?? 'th')}`

function Death({ of, cause }: { of: Message; cause?: Event }) {
  const timedOut = cause?.actor === 'leat'
  const { channel, routingKey, reason = '', detail = '', errorClass = '' } = of
  const said = gist(detail)
  const ago = of.diedAt && <Ago at={of.diedAt} />
  const reasons: Record<string, ComponentChildren> = {
    expired: <>nobody took it in time, and it expired {ago}.</>,
    queue_full: <>the queue was full {ago}, and made room for newer messages.</>,
    circuit_open: (
      <>
        an earlier message of the key <span class="name">{routingKey}</span> had died, and{' '}
        <Link href={address('/dead-letters', { query: { channel, routingKey } })}>the circuit of the key was open</Link> {ago}.
      </>
    ),
  }
  return (
    <>
      Dead letter:{' '}
      {reasons[reason] ?? (
        <>
          {reason === 'retries_exhausted' &&
            `${of.attempts === 1 ? 'its only attempt' : `all ${of.attempts} attempts`} failed, and `}
          {timedOut ? 'its consumer did not settle it in time,' : cause?.actor ? `${cause.actor} gave it back` : 'it failed'}{' '}
          {ago}
          {detail && <> with “{said.length > 100 ? `${said.slice(0, 100)}…` : said}”</>}
          {errorClass && ` (${errorClass})`}.
        </>
      )}{' '}
      {of.deadKind && of.deadKind !== 'failed' && `${deadKinds[of.deadKind]} `}
      <Link href={address('/dead-letters', { query: { like: of.messageId } })}>What else failed for the same reason</Link>
    </>
  )
}

/** Says what a message waits for: its time, an earlier message of its key, the end of a pause, or a consumer. */
function Waiting({ of, events }: { of: Message; events: Event[] }) {
  const path = { name: of.channel }
  const channel = useGet('/v1/channels/{name}', { path }, { every: 5 }).data
  const sameKey = useGet(
    '/v1/queues/{name}/messages',
    { path, query: { routingKey: of.routingKey, limit: 20, payload: false } },
    { every: 5, enabled: channel?.mode === 'fifo' },
  ).data
  const ahead = sameKey?.messages.find((m) => m.state !== 'dead' && m.messageId < of.messageId)
  const failed = events.findLast((e) => e.kind === 'message.retried')
  const came = events.findLast((e) => ['message.published', 'message.copied', 'message.recovered'].includes(e.kind))
  const { snoozed } = dataOf(events.findLast((e) => e.kind.startsWith('message.')))
  return (
    <>
      {of.dueAt ? (
        <>
          {snoozed
            ? 'Snoozed, without using an attempt: it is due '
            : of.attempts > 0
              ? `Waits for its ${nth(of.attempts + 1)} attempt, `
              : 'No consumer gets it yet: it is due '}
          <Ago at={of.dueAt} />.
        </>
      ) : (
        <>
          {of.forwardedFrom?.outcome === 'failed' ? 'Waits in an error queue.' : 'Waits for a consumer.'}
          {came && (
            <>
              {' '}
              It came <Ago at={came.at} />.
            </>
          )}
        </>
      )}
      {failed && of.attempts > 0 && dataOf(failed).detail && ` ${failed.actor} gave it back with “${dataOf(failed).detail}”.`}
      {ahead && (
        <>
          {' '}
          Message <MessageLink id={ahead.messageId} /> of the same routing key comes first: <State of={ahead.state} />
        </>
      )}
      {channel?.policy?.paused && ` The queue is paused: ${channel.policy.paused}`}
    </>
  )
}

const causes: Record<string, string> = {
  link: 'copy along a link',
  deadLetter: 'copy of the dead letter',
  redrive: 'redriven here',
  republish: 'republished',
  correction: 'correction',
}

const cancels = (event: Event) => event.kind === 'message.purged' && dataOf(event).reason === 'cancelled'

/** The origin of a message and all copies, as a tree. */
function Family({ of: members, here }: { of: Member[]; here: number }) {
  return (
    <ul class="plain" aria-label="Lineage">
      {members.map((m) => (
        <li key={m.messageId} style={{ paddingInlineStart: `${Math.min(m.depth, 8) * 1.5}rem` }}>
          <Link href={`/messages/${m.messageId}`} aria-current={m.messageId === here ? 'page' : undefined}>
            <span class="name">{m.channel}</span>
          </Link>{' '}
          {m.state && <State of={m.state} cancelled={m.events.some(cancels)} moved={m} />}{' '}
          <small>
            {m.cause === 'redrive' && m.returned ? `${verbOf(m.returned)} here` : (causes[m.cause ?? ''] ?? 'origin')}
          </small>
          {m.nextCopies && (
            <>
              {' '}
              <Link href={`/messages/${m.messageId}?copies=${m.nextCopies}`}>more copies</Link>
            </>
          )}
        </li>
      ))}
    </ul>
  )
}

/** The payload and metadata, as published. */
function Stored({ of, published, erased }: { of: Message; published?: Event; erased: boolean }) {
  const whole = useGet('/v1/messages/{id}', { path: { id: of.messageId } })
  return (
    <Section title="Content">
      <Facts
        of={{
          Channel: <ChannelLink name={of.channel} />,
          'Routing key': (of.routingKey || undefined) && (
            <Link href={address('/log', { query: { routingKey: of.routingKey } })} class="name">
              {of.routingKey}
            </Link>
          ),
          'Caused by': of.causedBy?.map((id, i) => (
            <span key={id}>
              {i > 0 && ', '}
              <MessageLink id={id} />
            </span>
          )),
          'Dedup ID': dataOf(published).dedupId,
          Published: moment(of.publishedAt),
          Due: of.dueAt && moment(of.dueAt),
          Expires: of.expiresAt && moment(of.expiresAt),
          Attempts: of.attempts || undefined,
          Priority: of.priority || undefined,
          Offset: of.offset,
        }}
      />
      <Response of={whole}>{(message) => <Content of={message} erased={erased} />}</Response>
    </Section>
  )
}
