import type { UseQueryResult } from '@tanstack/preact-query'
import type { ComponentChildren } from 'preact'
import { useEffect } from 'preact/hooks'
import { Link } from 'wouter-preact'
import type { Refusal } from '../api'
import { useBusy } from '../busy'
import { count, moment } from '../format'
import { isSuperseded, timeOf, useFault, useOverdue } from '../live'
import { useRights } from '../rights'
import { Age, Ages, useAges, useDated } from './age'
import { type Incomplete, Listing, More } from './listing'
import { useAwaited } from './outdated'
import { type Cursor, Pages, useCursor } from './paging'

/** The frame of a page: its title, what can be done here, and its sections. */
export function Page({ title, about, actions, children }: Titled & { about?: ComponentChildren }) {
  const [ages, report] = useAges()
  useEffect(() => {
    document.title = `${title} · Leat`
  }, [title])
  return (
    <>
      <header class="title">
        <h1>{title}</h1>
        <Age of={ages} />
        {about && <p>{about}</p>}
        {actions && <div class="actions">{actions}</div>}
      </header>
      <Ages.Provider value={report}>{children}</Ages.Provider>
    </>
  )
}

interface Titled {
  title: string
  actions?: ComponentChildren
  children?: ComponentChildren
}

export function Section({ title, actions, children }: Titled) {
  const [ages, report] = useAges()
  return (
    <section aria-label={title}>
      <header class="title">
        <h2>{title}</h2>
        <Age of={ages} />
        {actions && <div class="actions">{actions}</div>}
      </header>
      <Ages.Provider value={report}>{children}</Ages.Provider>
    </section>
  )
}

/** Links to the views of a page. */
export function Tabs({ label, of }: { label: string; of: { text: string; to: string; here: boolean }[] }) {
  return (
    <nav class="tabs" aria-label={label}>
      {of.map(({ text, to, here }) => (
        <Link key={text} href={to} aria-current={here ? 'page' : undefined}>
          {text}
        </Link>
      ))}
    </nav>
  )
}

/** A callout for a status or an error. */
export function Note({ kind = 'plain', children }: { kind?: 'plain' | 'good' | 'warn' | 'bad'; children: ComponentChildren }) {
  return (
    <div class={`note ${kind}`} role={kind === 'bad' ? 'alert' : undefined}>
      {children}
    </div>
  )
}

/** Shows the broker's error for a failed query, or for a command that it has refused. */
export function Refused({ error }: { error: Refusal }) {
  return (
    <Note kind="bad">
      {error.message}
      {error.problem?.errors?.slice(error.problem.errors.length > 1 ? 0 : 1).map((e) => (
        <p key={`${e.index} ${e.field}`}>
          {e.field && <code>{e.field}</code>} {e.detail}
        </p>
      ))}
    </Note>
  )
}

/** Says what the broker has left out of a response, apart from what a limit has cut off. */
export function Omitted({ of: { missing = [], omitted = [] } = {} }: { of?: Incomplete }) {
  const gaps = missing.map((range) => range?.map(count).join(' to '))
  return (
    <>
      {gaps.length > 0 && (
        <Note kind="warn">Positions {gaps.join(', ')} are missing from the log, so their events are left out.</Note>
      )}
      {omitted.map(({ reason, detail }) => reason !== 'limit' && <Note key={detail}>{detail}</Note>)}
    </>
  )
}

/** Tells a user who may not read all channels that a list of many leaves some out. The broker does not say so. */
export function OwnChannelsOnly() {
  const may = useRights()
  return may('read') ? null : <p class="quiet">Channels on which you have no permission are left out.</p>
}

/** A loading placeholder. With replaces, the stale content after it is dimmed. */
export function Loading({ replaces }: { replaces?: boolean }) {
  useBusy(true)
  const late = useOverdue(true)
  return <p class={replaces ? 'loading old' : 'loading'}>{late ? 'Still waiting for the broker…' : 'Loading…'}</p>
}

interface ResponseProps<T> {
  of: UseQueryResult<T, Refusal>
  /** Whether the query takes its cursor from the URL, so that links can lead to the other pages, and from which parameter. */
  paged?: true | Cursor
  /** Otherwise, how to see the rest of a list that was cut. */
  rest?: string
  children: (data: T) => ComponentChildren
}

/**
 * Shows the result of a query with its age and what it leaves out, or else its error.
 *
 * If a later request fails, it keeps the last result with its time, but no longer says that a list is empty. While the
 * broker is unreachable or the session has ended, the page shows a single notice. In a form, it is a preview, for which
 * the form waits.
 */
export function Response<T>({ of, paged, rest, children }: ResponseProps<T>) {
  useAwaited(of)
  const fault = useFault(of)
  // Earlier data does not stand in if it belongs to other input, or if the user's own command has deleted its subject.
  const data = fault && (of.isPlaceholderData || (fault.status === 404 && isSuperseded(of))) ? undefined : of.data
  const list = data as Incomplete | undefined
  const cut = !!list?.nextCursor || !!list?.omitted?.some(({ reason }) => reason === 'limit')
  const cursor = paged === true ? 'cursor' : paged
  const later = !!useCursor(cursor) && !!paged
  const stands = data !== undefined && !fault && !of.isPlaceholderData
  useDated(stands ? timeOf(of) : undefined, of.isFetching && isSuperseded(of))
  const note =
    fault &&
    (data === undefined ? (
      <Refused error={fault} />
    ) : (
      <Note kind="warn">
        {fault.message} What you see is from {moment(new Date(timeOf(of)))}.
      </Note>
    ))
  return (
    <>
      {fault?.status === 0 || fault?.status === 401 ? <div class="away">{note}</div> : note}
      {!fault && !stands && <Loading replaces={data !== undefined} />}
      {data !== undefined && (
        <Listing of={stands ? list : undefined} later={later}>
          {children(data)}
        </Listing>
      )}
      {cursor ? <Pages name={cursor} next={list?.nextCursor} /> : cut && <More>{rest}</More>}
      <Omitted of={list} />
    </>
  )
}
