import { useQuery } from '@tanstack/preact-query'
import { Link, useSearchParams } from 'wouter-preact'
import { address, call, type Refusal, type Schemas } from '../api'
import { count, many } from '../format'
import { useRights } from '../rights'
import { Filter, Filters } from '../ui/filters'
import { Note, Response, Section } from '../ui/page'
import { Facts, Table } from '../ui/table'
import { Ago, MessageLink, State } from '../ui/value'

const most = 200 // the check stops at the page that brings the differences to this number
const kinds = ['missing', 'repeated', 'late'] as const
const counts = {
  matched: 'Matched',
  underWay: 'Under way',
  dead: 'Dead',
  expired: 'Expired',
  cancelled: 'Cancelled',
  recalled: 'Recalled',
  withdrawn: 'Effect withdrawn',
  undecided: 'Undecided',
} as const

type Difference = Schemas['ReconciledMessage'] & { kind: (typeof kinds)[number] }

function remarkOn({ name, reported }: Schemas['ReconciledOutbox']): string {
  const outbox = name ? `the outbox ${name}` : 'an outbox that you may not read'
  return reported
    ? ` The effects of undecided messages may wait in ${outbox}.`
    : ` Missing effects may wait in ${outbox}, which has never reported.`
}

async function reconcile(body: Schemas['ReconcileRequest'], signal: AbortSignal) {
  const pages: Schemas['Reconciliation'][] = []
  const differences: Difference[] = []
  for (let cursor: string | undefined; ;) {
    const page = await call('post', '/v1/reconcile', { body: { ...body, cursor } }, { signal })
    pages.push(page)
    differences.push(...kinds.flatMap((kind) => page[kind].map((m) => ({ ...m, kind }))))
    cursor = page.nextCursor
    if (!cursor || differences.length >= most) {
      const total = (field: keyof typeof counts | 'messages') => pages.reduce((sum, p) => sum + (p[field] ?? 0), 0)
      const outboxes = [...new Set(pages.flatMap((p) => p.outboxes ?? []).map(remarkOn))]
      return { total, outboxes, last: page, differences: differences.sort((a, b) => a.messageId - b.messageId) }
    }
  }
}

/** Checks that each message of a channel has caused exactly one message in another. */
export default function Reconcile({ channel: { name: source } }: { channel: Schemas['Channel'] }) {
  const may = useRights()
  const [query] = useSearchParams()
  const { target = '', hours = '24', within } = Object.fromEntries(query)
  const result = useQuery<Awaited<ReturnType<typeof reconcile>>, Refusal>({
    queryKey: ['/v1/reconcile', source, target, hours, within],
    queryFn: ({ signal }) => {
      const since = Number(hours) > 0 ? new Date(Date.now() - Number(hours) * 3_600_000).toISOString() : undefined
      return reconcile({ source, target, since, within }, signal)
    },
    enabled: target !== '',
    staleTime: Number.POSITIVE_INFINITY,
    gcTime: 0,
  })
  const report = target && (
    <Response of={result}>
      {({ total, outboxes, last, differences }) => {
        const listed = differences.slice(0, most)
        // With a deadline, a missing message may still be under way, and a recall would run it twice.
        const missing = within ? [] : listed.filter((m) => m.kind === 'missing').map((m) => m.messageId)
        return (
          <>
            <Note kind={differences.length + outboxes.length > 0 ? 'warn' : total('messages') > 0 ? 'good' : 'plain'}>
              {many(total('messages'), 'message')} checked, with {many(differences.length, 'difference')}.
              {(last.nextCursor || listed.length < differences.length) && (
                <>
                  {' '}
                  These are the first {listed.length}; <code>leat reconcile</code> lists all.
                </>
              )}
              {outboxes.join('')}
              {last.dropped && ' Retention has dropped the beginning of the period.'}
              {last.behind === 'transaction' && ' The newest events are not checked: a transaction is still open.'}
              {last.behind === 'projection' && ' The newest events are not checked: the projection causes is behind.'}
            </Note>
            <Facts
              of={Object.fromEntries(
                Object.entries(counts).map(([field, name]) => {
                  const n = total(field as keyof typeof counts)
                  return [name, n > 0 ? count(n) : undefined]
                }),
              )}
            />
            {listed.length > 0 && <Differences of={listed} />}
            {missing.length > 0 && may('recover', source) && (
              <Link href={address('/republish', { query: { source, target: source, ids: missing.join(',') } })}>
                Recall the {count(missing.length)} missing
              </Link>
            )}
          </>
        )
      }}
    </Response>
  )
  return (
    <Section title="Reconciliation">
      <p>Checks that each message of {source} has caused exactly one message in the target.</p>
      <Filters label="Reconcile" result={report} onSubmit={() => target && result.refetch()}>
        <Filter name="target" label="Target" placeholder="invoices" required />
        <Filter name="hours" label="Period">
          <option value="">The last day</option>
          <option value="1">The last hour</option>
          <option value="168">The last week</option>
          <option value="0">The whole log</option>
        </Filter>
        <Filter name="within" label="Deadline" placeholder="none, or 15m" />
      </Filters>
    </Section>
  )
}

function Differences({ of }: { of: Difference[] }) {
  return (
    <Table label="Differences" head={['Flow of message', 'Difference', 'State', 'Published', '#Effects']} empty="">
      {of.map((m) => (
        <tr key={m.messageId}>
          <td>
            <MessageLink id={m.messageId} />
          </td>
          <td>{m.kind}</td>
          <td>
            <State of={m.state} />
          </td>
          <td>
            <Ago at={m.publishedAt} />
          </td>
          <td class="number">{m.effects?.length === 10 ? '10 or more' : (m.effects?.length ?? 0)}</td>
        </tr>
      ))}
    </Table>
  )
}
