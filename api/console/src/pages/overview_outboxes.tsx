import { Link } from 'wouter-preact'
import type { Schemas } from '../api'
import { count, span } from '../format'
import { Note, Section } from '../ui/page'
import { Table } from '../ui/table'
import { Ago, ChannelLink, channelPath, Figure } from '../ui/value'
import { FindingText } from './overview_finding'

type Outbox = Schemas['Outbox']

/**
 * The outboxes in the databases of applications, as their forwarders have last reported them: with troubled, those about
 * which the broker has findings, and otherwise the rest.
 */
export function Outboxes({ of, troubled = false }: { of: Schemas['Overview']; troubled?: boolean }) {
  const all = [...of.alerts.flatMap(({ findings }) => findings), ...(of.failing ?? [])]
  const findings = Map.groupBy(all, ({ labels }) => labels?.outbox)
  const outboxes = (of.outboxes ?? []).filter(({ name }) => findings.has(name) === troubled)
  if (outboxes.length === 0) {
    return null
  }
  return (
    <Section title={troubled ? 'Outboxes that need attention' : 'Outboxes'}>
      <Table
        label={troubled ? 'Outboxes in trouble, by name' : 'Outboxes, by name'}
        head={['Outbox', 'State', 'Last report', '#Longest wait', '#Waiting', '#Forwarded', '#Expired', '#Unroutable']}
      >
        {outboxes.map((outbox) => (
          <Row key={outbox.name} of={outbox} troubled={troubled} />
        ))}
      </Table>
      {troubled &&
        outboxes.map((outbox) => <Problems key={outbox.name} of={outbox} findings={findings.get(outbox.name) ?? []} />)}
      {troubled && <p class="quiet">In these commands, URL is that of the application's database, which Leat does not know.</p>}
      {outboxes.some(({ state }) => state === 'unreported') && (
        <p class="quiet">
          Without a report, only <code>leat outbox status</code> shows the rows. Forwarders of 1.15.0 do not report.
        </p>
      )}
    </Section>
  )
}

/** Returns the state in words, and the class that gives it its colour. */
function stateOf({ state, report }: Outbox, troubled: boolean): [text: string, colour: string] {
  if (state === 'unreported') {
    return ['never reported', 'gone']
  }
  if (state !== 'ok') {
    return [state, 'dead']
  }
  return !troubled ? ['working', 'done'] : report?.setAside ? ['rows set aside', 'dead'] : ['failing', 'flight']
}

function Row({ of, troubled }: { of: Outbox; troubled: boolean }) {
  const { name, stream, state, reportedAt, report } = of
  const [text, colour] = stateOf(of, troubled)
  const present = state === 'silent' ? undefined : report // nobody knows what has come since a silent one's report
  const figure = (from: typeof report, key: 'waiting' | 'forwarded' | 'expired' | 'unroutable') =>
    from ? <Figure of={from[key] ?? 0} /> : 'not known'
  return (
    <tr>
      <td class="lead">
        <Link href={channelPath(stream)} class="name">
          {name}
        </Link>
      </td>
      <td>
        <span class={`state ${colour}`}>{text}</span>
      </td>
      <td>{reportedAt ? <Ago at={reportedAt} /> : '–'}</td>
      <td class="number">{present?.waiting ? span(present.oldestSeconds ?? 0) : '–'}</td>
      <td class="number">{figure(present, 'waiting')}</td>
      <td class="number">{figure(report, 'forwarded')}</td>
      <td class="number">{figure(report, 'expired')}</td>
      <td class="number">{figure(report, 'unroutable')}</td>
    </tr>
  )
}

/** What is wrong with an outbox, what to do about it, and the rows that wait for a decision. */
function Problems({ of: { name, state, report = {} }, findings }: { of: Outbox; findings: Schemas['Finding'][] }) {
  return (
    <Note kind={state === 'ok' && !report.setAside ? 'warn' : 'bad'}>
      <div class="alerts">
        <section aria-label={`Outbox ${name}`}>
          {findings.map((finding) => (
            <div key={finding.detail}>
              <FindingText of={finding} />
            </div>
          ))}
          {state === 'silent' && report.failure && <p>Its last error was: {report.failure}</p>}
        </section>
        <Rows title="Refused rows, which hold back their channels" of={report.refusedRows} all={report.refused} />
        <Rows title="Rows that are set aside" of={report.setAsideRows} all={report.setAside} />
      </div>
    </Note>
  )
}

function Rows({ title, of = [], all = 0 }: { title: string; of?: Schemas['OutboxRow'][]; all?: number }) {
  return of.length === 0 ? null : (
    <div>
      <strong>{title}</strong>
      <ul class="plain" aria-label={title}>
        {of.map(({ row, channel, error }) => (
          <li key={row}>
            Row {row}
            {channel && (
              <>
                {' for '}
                <ChannelLink name={channel} />
              </>
            )}
            {error && `: ${error}`}
          </li>
        ))}
        {all > of.length && <li>and {count(all - of.length)} more</li>}
      </ul>
    </div>
  )
}
