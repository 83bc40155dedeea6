import { Link } from 'wouter-preact'
import { address, type Schemas } from '../api'
import { many, moment, span } from '../format'
import { ChannelLink, MessageLink, Why } from './value'

export type Event = Schemas['Event']

/** Further data of an event. It depends on the kind. */
interface Data {
  reason?: string
  continues?: boolean
  outcome?: string
  detail?: string
  errorClass?: string
  stack?: string
  snoozed?: boolean
  kept?: boolean
  retry?: boolean
  cause?: string
  to?: unknown
  paused?: string
  dedupId?: string
  /** When the message was published to an outbox. */
  calledAt?: string
  /** The dead letter that a published message replaces, and the message that replaces a redriven one. */
  corrects?: number
  correction?: number
  /** Whether a redrive has returned messages from an error queue, or else moved them to a queue that somebody has named. */
  returned?: boolean
  moved?: boolean
  /** Only a pause or a resume of a schedule repeats the time of its declaration. */
  declared_at?: string
  // Of a replication point.
  failures?: { offset?: number }
  resumed?: boolean
  partitions?: number
  positions?: object
  singleActive?: boolean
  match?: unknown
}

export const dataOf = (event?: Event) => (event?.data ?? {}) as Data

/** By kind of message event: its label, the preposition before the actor, and its colour. Other kinds need no label. */
const kinds: Record<string, [what: string, by: string, colour: string]> = {
  'message.published': ['published', 'by', 'ready'],
  'message.copied': ['copied here', '', 'ready'],
  'message.altered': ['changed', 'by', 'delayed'],
  'message.delivered': ['delivered', 'to', 'flight'],
  'message.extended': ['lease extended', 'by', 'flight'],
  'message.acked': ['acked', 'by', 'done'],
  'message.retried': ['failed', 'at', 'dead'],
  'message.lease_expired': ['lease expired', '', 'dead'],
  'message.released': ['released', 'by', 'ready'],
  'message.dead_lettered': ['dead-lettered', 'by', 'dead'],
  'message.expired': ['expired', '', 'gone'],
  'message.purged': ['removed', 'by', 'gone'],
  'message.discarded': ['discarded', 'by', 'gone'],
  'message.recovered': ['recovered', 'by', 'ready'],
  'message.redriven': ['redriven', 'by', 'gone'],
  'message.erased': ['erased', 'by', 'gone'],
  // Labels for events that copy a message, keyed by why it was copied.
  link: ['copied along links', '', 'done'],
  dead_letter: ['copied to the dead-letter channel', '', 'gone'],
  redrive: ['copied to another channel', 'by', 'done'],
  republish: ['republished', 'by', 'ready'],
}

/** Reports whether an event pauses or resumes its subject. Other events of points and schedules only repeat the pause. */
function isPause(event: Event): boolean {
  const data = dataOf(event)
  if (event.kind === 'schedule.declared') {
    return data.declared_at !== undefined
  }
  if (event.kind === 'point.altered' && data.resumed) {
    return true // by a successful try, which also changes its failures
  }
  return (
    ['channel.altered', 'point.altered'].includes(event.kind) &&
    Object.keys(data)
      .filter((key) => key !== 'point')
      .join() === 'paused'
  )
}

/** Says what an event has done to a point, unless it has only changed how the point handles failures. */
function changeOfPoint({ outcome = '', failures, partitions, positions = {}, singleActive, match }: Data): string | undefined {
  if (partitions !== undefined) {
    return Object.keys(positions).length > 0
      ? `scaled to ${partitions} partitions`
      : `made ${singleActive ? 'single-active' : 'no longer single-active'}`
  }
  const offset = `offset ${failures?.offset}`
  const outcomes: Record<string, string> = {
    retry: `will retry ${offset}, as reported`,
    stopped: 'stopped',
    parked: `moved past ${offset}, which was parked`,
    skipped: `moved past ${offset}, which was skipped`,
    lost: 'moved past messages that retention had removed, which were committed',
    placed: 'placed at the oldest message',
    checked: 'accepted after its reset',
    tried: 'tried again',
  }
  return match === undefined ? outcomes[outcome] : 'given another filter'
}

function kindOf(event: Event): (typeof kinds)[string] {
  const data = dataOf(event)
  if (event.kind === 'channel.altered' && isPause(event)) {
    return [data.paused ? 'queue paused' : 'queue resumed', 'by', 'delayed']
  }
  if (data.snoozed) {
    return ['snoozed', 'by', 'delayed']
  }
  if (event.kind === 'message.altered' && data.kept) {
    return ['delay kept', 'by', 'delayed']
  }
  if (event.kind === 'message.altered' && data.retry) {
    return ['made due for a retry', 'by', 'ready']
  }
  if (data.correction) {
    return ['corrected', 'by', 'done']
  }
  if (data.returned) {
    return [data.moved ? 'moved' : 'returned', 'by', 'ready']
  }
  const name = event.kind === 'message.routed' ? (data.cause ?? 'link') : event.kind
  return kinds[name] ?? [labelOf(event), 'by', 'gone']
}

/** The topics of events whose data has the name of their subject, in a field that is named like the topic. */
const named = ['user', 'schedule', 'point', 'relay', 'mirror', 'vhost']

/** Spells out the kind of an event, with the name of its subject: user ann altered. */
function labelOf(event: Event): string {
  const { kind, data } = event
  const [topic = '', plain] = kind.replaceAll('_', ' ').split('.')
  const pause = isPause(event) && (dataOf(event).paused ? 'paused' : 'resumed')
  const verb = pause || (kind === 'point.altered' && changeOfPoint(dataOf(event))) || plain
  const names = (data ?? {}) as Record<string, string | undefined>
  const subject = topic === 'token' ? names.user && `of ${names.user}` : named.includes(topic) && names[topic]
  return [topic, subject, verb].filter(Boolean).join(' ')
}

/** The log's filter for the events by which messages leave a queue unprocessed. */
export const droppingKinds = 'message.expired,message.purged,message.discarded'

export const colourOf = (event: Event) => kindOf(event)[2]

/** What the time of an event means. */
const times: Record<string, string> = {
  'message.delivered': 'until',
  'message.extended': 'until',
  'message.retried': 'next attempt',
  'message.lease_expired': 'next attempt',
  'circuit.opened': 'next probe',
}

/** Says what happened, who did it, and why. took is how long a consumer had the message, in seconds. */
export function Happened({ of: event, took, times: repeats = 1 }: { of: Event; took?: number; times?: number }) {
  const [what, by] = kindOf(event)
  const { detail, errorClass, reason, outcome, paused, to, corrects, correction, calledAt } = dataOf(event)
  const pausedSaysWhy = outcome === 'stopped'
  const near = (at: string) => moment(at).replace(`${moment(event.at).slice(0, 10)} `, '')
  return (
    <>
      {what}
      {repeats > 1 && ` ${many(repeats, 'time')}`}
      {by && event.actor && event.actor !== 'leat' && (
        <>
          {` ${by} `}
          <Link href={address('/log', { query: { actor: event.actor } })}>{event.actor}</Link>
        </>
      )}
      {calledAt && `, in an outbox since ${near(calledAt)}`}
      {corrects && (
        <>
          , as a correction of <MessageLink id={corrects} />
        </>
      )}
      {correction ? (
        <>
          , as message <MessageLink id={correction} />
        </>
      ) : (
        event.kind === 'message.redriven' &&
        to !== undefined && (
          <>
            , to <ChannelLink name={String(to)} />
          </>
        )
      )}
      {took !== undefined ? `, for ${span(took)}` : event.dueAt && `, ${times[event.kind] ?? 'due'} ${near(event.dueAt)}`}
      {event.expiresAt && `, expires ${near(event.expiresAt)}`}
      {event.priority ? `, priority ${event.priority}` : ''}
      {paused && (pausedSaysWhy || isPause(event)) && `: ${paused}`}
      {paused && event.kind.startsWith('channel.') && !isPause(event) && `, and paused: ${paused}`}
      {!pausedSaysWhy && (detail || errorClass || reason) && (
        <>
          {': '}
          <Why of={{ detail, errorClass, reason }} />
        </>
      )}
    </>
  )
}

const rangesOf = (event: Event) => (event.messageRanges ?? []) as [first: number, last: number][]

/** The number of messages that an event names. */
export const sizeOf = (event: Event): number =>
  rangesOf(event).reduce((sum, [first, last]) => sum + last - first + 1, event.messageIds?.length ?? 0)

/** Says to which messages it happened, and what: 12 messages acked by billing. */
export function Sentence({ of: event }: { of: Event }) {
  const { messageIds = [] } = event
  const all = sizeOf(event)
  return (
    <>
      {event.kind.startsWith('message.') && (
        <>
          {all === 1 && messageIds[0] ? (
            <>
              message <MessageLink id={messageIds[0]} />
            </>
          ) : (
            many(all, 'message')
          )}{' '}
        </>
      )}
      <Happened of={event} />
    </>
  )
}
