import type { UseQueryResult } from '@tanstack/preact-query'
import { Link } from 'wouter-preact'
import { address, type Refusal, type Schemas } from '../api'
import { count } from '../format'
import { Note } from '../ui/page'
import { channelPath } from '../ui/value'

const shown = 3 // findings of an alert, until somebody asks for the others

interface VerdictProps {
  of: Schemas['Overview']
  /** Absent for a user who may not read it. */
  examination?: UseQueryResult<Schemas['Examination'], Refusal>
  paused: string[]
}

/** Says that all is well, or what is not. The broker decides, by the rules that leat doctor and Prometheus use. */
export function Verdict({ of: { alerts, dead }, examination, paused }: VerdictProps) {
  const faults = examination?.data?.checks.filter((check) => !check.ok && !check.alert) ?? []
  const findings = faults.map(({ detail = '', mend }) => ({ detail, fix: mend }))
  const all = faults.length > 0 ? [{ name: 'doctor', title: 'Database', count: faults.length, findings }, ...alerts] : alerts
  const remark = paused.length > 0 && (
    <p>
      Paused: {paused.slice(0, 5).join(', ')}
      {paused.length > 5 && ` and ${count(paused.length - 5)} more`}
    </p>
  )
  if (all.length > 0) {
    return (
      <Note kind={faults.length === 0 && alerts.every((alert) => alert.notice) ? 'warn' : 'bad'}>
        <div class="alerts">
          {all.map((alert) => (
            <Alert key={alert.name} of={alert} />
          ))}
          {remark}
        </div>
      </Note>
    )
  }
  if (examination && !examination.data) {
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

function Alert({ of: { name, title, count: all, findings } }: { of: Schemas['Alert'] }) {
  const list = (some: Schemas['Finding'][]) => (
    <ul class="plain">
      {some.map(({ labels, detail, fix }) => {
        const to = pathOf(name, labels)
        const sentence = detail.replace(/^./, (first) => first.toUpperCase())
        return (
          <li key={detail}>
            {to ? <Link href={to}>{sentence}</Link> : sentence} {!to && fix && <code>{fix}</code>}
          </li>
        )
      })}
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

/** The page on which to deal with a finding. */
function pathOf(alert: string, { queue, stream, point }: Record<string, string> = {}): string | undefined {
  if (stream) {
    return pointPath(stream, point)
  }
  if (alert === 'LeatDeadLetters' || alert === 'LeatCircuitOpen') {
    return address('/dead-letters', { query: { channel: queue, by: alert === 'LeatCircuitOpen' ? 'circuits' : undefined } })
  }
  return queue && channelPath(queue)
}

export const pointPath = (stream: string, point?: string) => address(channelPath(stream), { query: { tab: 'points', point } })
