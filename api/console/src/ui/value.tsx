import type { ComponentChildren } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import { Link } from 'wouter-preact'
import { address, type Schemas } from '../api'
import { brief, count, moment, span } from '../format'
import { someChannel, useRights } from '../rights'

/** What a channel is, in words: FIFO queue, topic exchange. */
export const kindOf = ({ kind, mode, type }: Pick<Schemas['Channel'], 'kind' | 'mode' | 'type'>) =>
  mode === 'fifo' ? 'FIFO queue' : type ? `${type} exchange` : kind

export const channelPath = (name: string) => `/channels/${encodeURIComponent(name)}`

export const pointPath = (stream: string, point?: string) => address(channelPath(stream), { query: { tab: 'points', point } })

export function ChannelLink({ name }: { name: string }) {
  return (
    <Link href={channelPath(name)} class="name">
      {name}
    </Link>
  )
}

/** Leads to the page on which the purge with an event can be undone, or the removal with a reason such as cancelled. */
export function UndoLink({ queue, reason, event }: { queue: string; reason?: string; event?: number }) {
  const may = useRights()
  const query = { tab: 'purged', reason, undo: event }
  return (
    !!event && may('recover', queue) && may('read', queue) && <Link href={address(channelPath(queue), { query })}>Undo…</Link>
  )
}

/** Some channels in a sentence: orders, invoices and 7 more. */
export function ChannelLinks({ names }: { names: string[] }) {
  return (
    <>
      {names.slice(0, 5).map((name, i) => (
        <span key={name}>
          {i > 0 && ', '}
          <ChannelLink name={name} />
        </span>
      ))}
      {names.length > 5 && ` and ${count(names.length - 5)} more`}
    </>
  )
}

/** The ID of a message. It leads to the message's page if the user may read its channel, or any channel if that is not given. */
export function MessageLink({ id, channel }: { id: number; channel?: string }) {
  return useRights()('read', channel ?? someChannel) ? (
    <Link href={`/messages/${id}`} class="id">
      {id}
    </Link>
  ) : (
    <span class="id">{id}</span>
  )
}

export function KeyName({ of }: { of?: string }) {
  return of ? (
    <span class="name" title={of}>
      {of}
    </span>
  ) : (
    <span class="quiet">none</span>
  )
}

/** How long ago something happened; its title has the time. */
export function Ago({ at }: { at: string }) {
  const [, render] = useState(0)
  useEffect(() => {
    const timer = setInterval(() => render(Date.now()), 10_000)
    return () => clearInterval(timer)
  }, [])
  const seconds = (Date.now() - Date.parse(at)) / 1000
  return (
    <time dateTime={at} title={moment(at)}>
      {seconds < -1 ? `in ${span(-seconds)}` : seconds < 5 ? 'just now' : `${span(seconds)} ago`}
    </time>
  )
}

/** A number that stands out, with its name and a remark. */
export function Card({ name, value, about }: { name: string; value: ComponentChildren; about?: ComponentChildren }) {
  return (
    <div class="card">
      <small>{name}</small>
      <strong>{value}</strong>
      <small>{about || '\u00a0'}</small>
    </div>
  )
}

/** A number of messages. A zero recedes, so that the other numbers stand out. */
export function Figure({ of }: { of: number }) {
  return <span class={of === 0 ? 'zero' : 'figure'}>{brief(of)}</span>
}

const states: Record<string, [string, string]> = {
  ready: ['ready', 'ready'],
  delayed: ['delayed', 'delayed'],
  inFlight: ['in flight', 'flight'],
  dead: ['dead letter', 'dead'],
  acked: ['acked', 'done'],
  streamed: ['in the stream', 'ready'],
  routed: ['routed', 'done'],
  redriven: ['redriven', 'gone'],
  // Circuit states.
  open: ['open', 'dead'],
  halfOpen: ['half-open', 'flight'],
  closing: ['closing', 'done'],
}

const forwards: Record<Schemas['Forwarded']['outcome'], [string, string]> = {
  failed: ['failed', 'dead'],
  returned: ['failed, returned', 'gone'],
  retrying: ['failed, retried', 'flight'],
  delayed: ['passed on', 'gone'],
}

/** Reports whether a message was forwarded because its wait was over, in a delay queue or in that of a retry loop. */
export const hasWaited = ({ outcome, reason }: Schemas['Forwarded' | 'Forwarding']): boolean =>
  outcome === 'delayed' || (outcome === 'retrying' && reason === 'expired')

/** What a lineage or a flow adds to the state redriven, which does not say who has moved the message, or why. */
type Moved = Pick<Schemas['LineageMessage'], 'forwarded' | 'returned' | 'cause'> & Pick<Schemas['FlowMessage'], 'via'>

/** Reports whether a return has removed a message from an error queue. The message that it has created is marked too. */
export const leftByReturn = (moved?: Moved): boolean => !!moved?.returned && (moved.cause ?? moved.via) === 'deadLetter'

/** A return to a queue that the operator has named is called a move. */
export const verbOf = (returned?: Schemas['Returned']): string => (returned?.moved ? 'moved' : 'returned')

function wordsOf(state: string, moved?: Moved): [text: string, colour: string] {
  if (moved?.forwarded) {
    return forwards[hasWaited(moved.forwarded) ? 'delayed' : moved.forwarded.outcome]
  }
  return leftByReturn(moved) ? [verbOf(moved?.returned), 'gone'] : (states[state] ?? [state, 'gone'])
}

/** The state of a message or a circuit, in words and in its colour. */
export function State({ of, cancelled, moved }: { of: string; cancelled?: boolean; moved?: Moved }) {
  const [text, kind] = wordsOf(of, moved)
  return <span class={`state ${kind}`}>{cancelled ? 'cancelled' : text}</span>
}

/** What the kinds of dead letters in a FIFO queue mean. */
export const deadKinds = {
  failed: 'It has failed itself, and has not been skipped.',
  held: 'It is only held, and returns in its turn when the circuit closes.',
  skipped: 'It is skipped: its key has gone on without it, and it returns only if somebody recovers it.',
}

/** The kind of a dead letter in a FIFO queue, and the times that a held one keeps. */
export function DeadKind({ of: { deadKind, dueAt, expiresAt } }: { of: Schemas['StoredMessage'] }) {
  return deadKind ? (
    <div class="quiet" title={deadKinds[deadKind]}>
      {deadKind}
      {dueAt && (
        <>
          , due <Ago at={dueAt} />
        </>
      )}
      {expiresAt && (
        <>
          , end of TTL <Ago at={expiresAt} />
        </>
      )}
    </div>
  ) : null
}

export const depthOf = ({ ready, delayed, inFlight, dead }: Schemas['Counts']) => ready + delayed + inFlight + dead

/** Draws what a queue holds as a bar: ready, delayed, in flight, dead. full is the depth that fills the bar. */
export function Level({ of, full }: { of: Schemas['Counts']; full: number }) {
  const parts: [string, number, string][] = [
    ['ready', of.ready, 'ready'],
    ['delayed', of.delayed, 'delayed'],
    ['in flight', of.inFlight, 'flight'],
    ['dead letters', of.dead, 'dead'],
  ]
  const held = parts.filter(([, n]) => n > 0)
  const text = held.map(([name, n]) => `${count(n)} ${name}`).join(', ') || 'empty'
  return (
    <span class="level" role="img" aria-label={text} title={text}>
      {held.map(([name, n, kind]) => (
        <span key={name} class={kind} style={{ flexBasis: `${(100 * n) / full}%` }} />
      ))}
    </span>
  )
}

/** A consumer's full error text, if the summary truncates it. */
export function Trace({ of = '' }: { of?: string }) {
  return of.length <= 100 && gist(of) === of ? null : (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard can scroll only what has the focus
    <pre class="note" tabIndex={0}>
      {of}
    </pre>
  )
}

/** The stack trace and the causes that a consumer has sent with a failure. */
export function Stack({ of, open }: { of?: string; open: boolean }) {
  return of ? (
    <details open={open}>
      <summary>Stack</summary>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard can scroll only what has the focus */}
      <pre class="note" tabIndex={0}>
        {of}
      </pre>
    </details>
  ) : null
}

const reasons: Record<string, string> = {
  rejected: 'rejected by its consumer',
  non_retryable: 'non-retryable error',
  retries_exhausted: 'retries exhausted',
  expired: 'expired',
  circuit_open: 'its circuit was open',
  queue_full: 'the queue was full',
}

/** Why a message died: the text and the error class of the consumer, and the reason of the broker. */
export function Why({ of }: { of: { reason?: string; detail?: string; errorClass?: string } }) {
  const [first = '', ...more] = [of.detail, of.errorClass, reasons[of.reason ?? ''] ?? of.reason].filter(Boolean)
  return (
    <span class="why" title={[first, ...more].join('\n')}>
      <span>{gist(first)}</span> <small>{more.join(', ')}</small>
    </span>
  )
}

/** Keeps the last line of a reason that ends with its error: the stderr of leat consume --exec, or a traceback of Python. */
export function gist(reason: string): string {
  const last = /(?:^exit status |Traceback \(most recent call last\)).*\n(\S[^\n]*)\s*$/s.exec(reason)?.[1]
  return last ? `…\u00a0${last}` : reason
}
