import type { UseQueryResult } from '@tanstack/preact-query'
import type { ComponentChildren } from 'preact'
import { useEffect } from 'preact/hooks'
import { Link } from 'wouter-preact'
import type { Refusal, Schemas } from '../api'
import { useBusy } from '../busy'
import { moment } from '../format'
import { useFault, useOverdue } from '../live'
import { useAwaited } from './outdated'

/** The frame of a page: its title, what can be done here, and its sections. */
export function Page({ title, about, actions, children }: Titled & { about?: ComponentChildren }) {
  useEffect(() => {
    document.title = `${title} · Leat`
  }, [title])
  return (
    <>
      <header class="title">
        <h1>{title}</h1>
        {about && <p>{about}</p>}
        {actions && <div class="actions">{actions}</div>}
      </header>
      {children}
    </>
  )
}

interface Titled {
  title: string
  actions?: ComponentChildren
  children?: ComponentChildren
}

export function Section({ title, actions, children }: Titled) {
  return (
    <section aria-label={title}>
      <header class="title">
        <h2>{title}</h2>
        {actions && <div class="actions">{actions}</div>}
      </header>
      {children}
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

/** Says what the broker has left out of a response. A limit is the page's own choice, so it is no warning. */
export function Omitted({ of = [] }: { of?: Schemas['Omission'][] }) {
  return (
    <>
      {of.map(({ reason, detail }) =>
        reason === 'limit' ? (
          <p key={detail} class="quiet">
            There are more than this list shows.
          </p>
        ) : (
          <Note key={detail}>{detail}</Note>
        ),
      )}
    </>
  )
}

/** A loading placeholder. With replaces, the stale content after it is dimmed. */
export function Loading({ replaces }: { replaces?: boolean }) {
  useBusy(true)
  const late = useOverdue(true)
  return <p class={replaces ? 'loading old' : 'loading'}>{late ? 'Still waiting for the broker…' : 'Loading…'}</p>
}

/**
 * Shows the result of a query, and what it leaves out.
 *
 * While the broker is unreachable or the session has ended, it keeps the last result with its time, and the
 * page shows a single notice. In a form, it is a preview, for which the form waits.
 */
export function Response<T>({ of, children }: { of: UseQueryResult<T, Refusal>; children: (data: T) => ComponentChildren }) {
  useAwaited(of)
  const fault = useFault(of)
  const note =
    fault &&
    (of.data === undefined ? (
      <Refused error={fault} />
    ) : (
      <Note kind="warn">
        {fault.message} What you see is from {moment(new Date(of.dataUpdatedAt))}.
      </Note>
    ))
  return (
    <>
      {fault?.status === 0 || fault?.status === 401 ? <div class="away">{note}</div> : note}
      {(of.data === undefined ? !fault : of.isPlaceholderData) && <Loading replaces={of.data !== undefined} />}
      {of.data !== undefined && children(of.data)}
      <Omitted of={(of.data as { omitted?: Schemas['Omission'][] } | undefined)?.omitted} />
    </>
  )
}
