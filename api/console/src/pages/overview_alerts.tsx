import type { UseQueryResult } from '@tanstack/preact-query'
import { Link } from 'wouter-preact'
import type { Refusal, Schemas } from '../api'
import { count, many, moment } from '../format'
import { Note, Refused } from '../ui/page'
import { FindingText } from './overview_finding'
import { Outboxes } from './overview_outboxes'
import { expecting, hasRow, ofOutbox, type Problem } from './overview_problems'
import { Trouble } from './overview_trouble'

const shown = 3 // findings shown per alert until the user expands it

interface VerdictProps {
  of: Schemas['Overview']
  /** Absent for a user who may not read it. */
  examination?: UseQueryResult<Schemas['Examination'], Refusal>
  troubled: Problem[]
  /** Whether the overview could not be renewed. */
  failed: boolean
  /** The time of the overview, if that is too long ago to stand for the present. */
  asOf?: number
}

/** Says that all is well, or what is not. The broker decides, by the rules that leat doctor and Prometheus use. */
export function Verdict(verdict: VerdictProps) {
  const { of, troubled, examination, failed } = verdict
  const { alerts, pauses = [] } = of
  // A pause needs no remark if its row already reports it, or if the wait that it causes is expected.
  const waiting = expecting(of, 'LeatMessagesWait', 'LeatStreamLag')
  const paused = pauses.filter(
    ({ kind, name }) =>
      kind === 'schedule' ||
      (!waiting.has(name) && !troubled.some(({ channel, alert }) => channel === name && alert === 'LeatMessagesWait')),
  )
  const faults = examination?.data?.checks.filter((check) => !check.ok && !check.alert) ?? []
  const findings = faults.map(({ detail = '', mend }) => ({ detail, fix: mend }))
  const failing = (of.failing ?? []).filter((finding) => !ofOutbox(finding))
  const others: Schemas['Alert'][] = [
    { name: 'doctor', title: 'Database', count: faults.length, findings },
    ...alerts.filter(({ findings }) => !findings.every(hasRow)),
    { name: 'failing', title: 'Attempts fail', notice: true, count: failing.length, findings: failing },
  ].filter(({ count }) => count > 0)
  const calm = faults.length + alerts.length === 0
  return (
    <>
      {calm && <Calm {...verdict} pauses={paused.length} />}
      {examination?.error && !failed && <Refused error={examination.error} />}
      {others.length > 0 && (
        <Note kind={others.every(({ notice }) => notice) ? 'warn' : 'bad'}>
          <div class="alerts">
            {others.map((alert) => (
              <Alert key={alert.name} of={alert} />
            ))}
          </div>
        </Note>
      )}
      <Trouble of={of} problems={troubled} />
      <Outboxes of={of} troubled />
      {paused.length > 0 && <Pauses of={paused} />}
    </>
  )
}

/** Names the first pauses, and leads to the lists that have the others. */
function Pauses({ of }: { of: Schemas['Pause'][] }) {
  const named = of.slice(0, 5)
  const rest = of.slice(named.length)
  const schedules = rest.filter(({ kind }) => kind === 'schedule').length
  const more = (n: number, noun: string, nouns: string, path: string) =>
    n > 0 && (
      <>
        {' and '}
        <Link href={`${path}?paused=true`}>{many(n, `more ${noun}`, `more ${nouns}`)}</Link>
      </>
    )
  return (
    <Note kind="warn">
      <p>
        Paused: {named.map(({ kind, name, reason }) => `${kind === 'schedule' ? 'schedule ' : ''}${name} (${reason})`).join(', ')}
        {more(rest.length - schedules, 'queue or point', 'queues or points', '/channels')}
        {more(schedules, 'schedule', 'schedules', '/schedules')}
      </p>
    </Note>
  )
}

/** The verdict while no alert is firing. All is well only if that is fresh, and nothing is paused or has failed unexpectedly. */
function Calm({ of, troubled, examination, pauses, failed, asOf }: VerdictProps & { pauses: number }) {
  if (failed) {
    return <Note kind="warn">The present state is not known. No alert was firing at the last response.</Note>
  }
  if (asOf) {
    return <Note>No alert was firing at {moment(new Date(asOf))}.</Note>
  }
  if (examination && (!examination.data || examination.error)) {
    return (
      <Note>No alert is firing. {examination.error ? 'The database could not be examined.' : 'Examining the database…'}</Note>
    )
  }
  const failing = expecting(of, 'LeatAttemptsFail', 'LeatMessagesKeepFailing')
  const excused = (of.alertBacklogs ?? []).filter(({ queue }) => failing.has(queue))
  const retrying = excused.reduce((rest, b) => rest - (b.retrying ?? 0), of.retrying)
  if (of.failing || pauses + troubled.length + retrying > 0) {
    return <Note>No alert is firing. {retrying > 0 && `${many(retrying, 'message waits', 'messages wait')} for a retry.`}</Note>
  }
  return <Note kind="good">All is well.</Note>
}

function Alert({ of: { title, count: all, findings } }: { of: Schemas['Alert'] }) {
  const list = (some: Schemas['Finding'][]) => (
    <ul class="plain">
      {some.map((finding) => (
        <li key={finding.detail}>
          <FindingText of={finding} />
        </li>
      ))}
    </ul>
  )
  return (
    <section aria-label={title}>
      <h2>{title}</h2>
      {list(findings.slice(0, shown))}
      {all > shown && (
        <details>
          <summary>and {count(all - shown)} more</summary>
          {list(findings.slice(shown))}
          {all > findings.length && <p class="quiet">These are the worst {findings.length}.</p>}
        </details>
      )}
    </section>
  )
}
