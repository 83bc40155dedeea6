import type { Schemas } from '../api'
import { span } from '../format'
import { Section } from '../ui/page'
import { Table } from '../ui/table'
import { Ago, Figure } from '../ui/value'

/** The text of each state, and the class that gives it its colour. */
const states: Record<Schemas['Outbox']['state'], [string, string]> = {
  ok: ['reporting', 'done'],
  unreported: ['never reported', 'gone'],
  silent: ['silent', 'dead'],
  blocked: ['blocked', 'dead'],
  behind: ['behind', 'dead'],
}

/** The outboxes in the databases of applications, as their forwarders have last reported them. The alerts have the remedies. */
export function Outboxes({ of: { outboxes = [] } }: { of: Schemas['Overview'] }) {
  if (outboxes.length === 0) {
    return null
  }
  return (
    <Section title="Outboxes">
      <Table
        stacked
        label="Outboxes, by name"
        head={['Outbox', 'State', 'Last report', '#Longest wait', '#Waiting', '#Refused', '#Set aside']}
      >
        {outboxes.map(({ name, state, reportedAt, report }) => (
          <tr key={name}>
            <td class="lead">
              <span class="name">{name}</span>
            </td>
            <td data-label="State">
              <span class={`state ${states[state][1]}`}>{states[state][0]}</span>
            </td>
            <td data-label="Last report">{reportedAt ? <Ago at={reportedAt} /> : '–'}</td>
            <td data-label="Longest wait" class="number">
              {report?.waiting ? span(report.oldestSeconds ?? 0) : '–'}
            </td>
            <td data-label="Waiting" class="number">
              {report ? <Figure of={report.waiting ?? 0} /> : '–'}
            </td>
            <td data-label="Refused" class="number">
              {report ? <Figure of={report.refused ?? 0} /> : '–'}
            </td>
            <td data-label="Set aside" class="number">
              {report ? <Figure of={report.setAside ?? 0} /> : '–'}
            </td>
          </tr>
        ))}
      </Table>
    </Section>
  )
}
