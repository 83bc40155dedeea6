import type { UseQueryResult } from '@tanstack/preact-query'
import type { Refusal, Schemas } from '../api'
import { count } from '../format'
import { Note } from '../ui/page'
import { ofChannel, Trouble } from './overview_trouble'

const shown = 3 // findings shown per alert until the user expands it

interface VerdictProps {
  of: Schemas['Overview']
  /** Absent for a user who may not read it. */
  examination?: UseQueryResult<Schemas['Examination'], Refusal>
  paused: string[]
  /** Whether the overview could not be renewed. */
  stale: boolean
}

/** Says that all is well, or what is not. The broker decides, by the rules that leat doctor and Prometheus use. */
export function Verdict({ of, examination, paused: all, stale }: VerdictProps) {
  const { alerts, dead, alertLags = [] } = of
  const paused = all.filter((name) => !alertLags.some(({ stream, point, failed }) => failed && name === `${stream}/${point}`))
  const faults = examination?.data?.checks.filter((check) => !check.ok && !check.alert) ?? []
  const findings = faults.map(({ detail = '', mend }) => ({ detail, fix: mend }))
  // Findings about a channel appear in its table row instead.
  const others = [{ name: 'doctor', title: 'Database', count: faults.length, findings }, ...alerts].filter(
    ({ findings }: Schemas['Alert']) => !findings.every(ofChannel),
  )
  const remark = paused.length > 0 && (
    <p>
      Paused: {paused.slice(0, 5).join(', ')}
      {paused.length > 5 && ` and ${count(paused.length - 5)} more`}
    </p>
  )
  if (faults.length + alerts.length > 0) {
    return (
      <>
        {others.length > 0 && (
          <Note kind="bad">
            <div class="alerts">
              {others.map((alert) => (
                <Alert key={alert.name} of={alert} />
              ))}
            </div>
          </Note>
        )}
        <Trouble of={of} />
        {remark && <Note kind="warn">{remark}</Note>}
      </>
    )
  }
  if (stale) {
    return <Note kind="warn">The present state is not known. No alert was firing at the last response.</Note>
  }
  if (examination && (!examination.data || examination.error)) {
    return (
      <Note>No alert is firing. {examination.error ? 'The database could not be examined.' : 'Examining the database…'}</Note>
    )
  }
  return (
    <Note kind={remark ? 'warn' : 'good'}>
      <p>{remark || dead > 0 ? 'No alert is firing.' : 'All is well.'}</p>
      {remark}
    </Note>
  )
}

function Alert({ of: { title, count: all, findings } }: { of: Schemas['Alert'] }) {
  const list = (some: Schemas['Finding'][]) => (
    <ul class="plain">
      {some.map(({ detail, fix }) => (
        <li key={detail}>
          {detail.replace(/^./, (first) => first.toUpperCase())} {fix && <code>{fix}</code>}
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
