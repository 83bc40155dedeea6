import { useQuery } from '@tanstack/preact-query'
import { useSearchParams } from 'wouter-preact'
import { call, type Refusal, type Schemas } from '../api'
import { bytes, count, many } from '../format'
import { useGet } from '../live'
import { Command } from '../ui/command'
import { Filter, Filters } from '../ui/filters'
import { Note, Page, Response, Section } from '../ui/page'
import { Table } from '../ui/table'
import { Ago, ChannelLink } from '../ui/value'

/** Republishes a channel's past messages, after a dry run that counts them. */
export default function Republish() {
  const [query] = useSearchParams()
  const { source, target, since, until, key, rate } = Object.fromEntries(query)
  return (
    <Page
      title="Republish"
      about="Replay the past messages of a channel, acked or not: to test a consumer, or to repeat what a broken one lost."
    >
      <Section title="New republish">
        <Filters label="Preview">
          <Filter name="source" label="Source" placeholder="orders" required />
          <Filter name="target" label="Target" placeholder="orders-check" required />
          <Filter name="since" label="Published since" type="datetime-local" />
          <Filter name="until" label="Until" type="datetime-local" />
          <Filter name="key" label="Routing keys" placeholder="all, or orders.#" />
          <Filter name="rate" label="Rate per second" type="number" placeholder="no limit" />
        </Filters>
        {source && target && <Plan of={{ source, target, since, until, key, rate: Number(rate) || undefined }} />}
      </Section>
      <List />
    </Page>
  )
}

/** Counts what a replay would publish, and then publishes it. */
function Plan({ of: body }: { of: Schemas['RepublishRequest'] }) {
  const plan = useQuery<Schemas['Republish'], Refusal>({
    queryKey: ['/v1/republishes', body],
    queryFn: ({ signal }) => call('post', '/v1/republishes', { body: { ...body, dryRun: true } }, { signal }),
    staleTime: Number.POSITIVE_INFINITY,
  })
  return (
    <Response of={plan}>
      {({ source, target, messages, bytes: size, copies, unroutable, gone }) => (
        <Note>
          <p>
            {many(messages, 'message')} ({bytes(size)}) of {source} would be published into {target}
            {copies !== messages && `, and links would make ${many(copies, 'message')} of them`}.
            {unroutable > 0 && ` No link takes ${count(unroutable)}.`}
            {gone > 0 && ` The payload of ${count(gone)} is gone.`}
          </p>
          {messages > 0 && (
            <Command
              label="Start the republish"
              run={async () => {
                const done = await call('post', '/v1/republishes', { body })
                return `${many(done.messages, 'message')} republished.`
              }}
            >
              <p>
                {target} gets {many(messages, 'new message')}. Its consumers will process them like any other. Keep this page
                open: if you close it, the republish stops, and you can resume it below.
              </p>
            </Command>
          )}
        </Note>
      )}
    </Response>
  )
}

function List() {
  const replays = useGet('/v1/republishes', {}, { every: 2 })
  return (
    <Section title="Earlier republishes">
      <Response of={replays}>
        {({ republishes }) => (
          <Table
            label="Republishes"
            head={['Source', 'Target', '#Messages', 'Progress', 'Started', '']}
            empty="There was none yet."
          >
            {republishes.map((r) => (
              <tr key={r.id}>
                <td>
                  <ChannelLink name={r.source} />
                </td>
                <td>
                  <ChannelLink name={r.target} />
                </td>
                <td class="number">{count(r.messages)}</td>
                <td>{r.finished ? 'finished' : <progress value={r.done} aria-label={`${Math.round(r.done * 100)} %`} />}</td>
                <td>
                  <Ago at={r.startedAt} />
                </td>
                <td>
                  {!r.finished && (
                    <Command
                      label="Resume"
                      title={`Resume the republish of ${r.source}`}
                      run={async () => {
                        const done = await call('post', '/v1/republishes/{id}/resume', { path: { id: r.id as number } })
                        return `${many(done.messages, 'message')} republished.`
                      }}
                    >
                      <p>
                        It goes on where it stopped. No message is missed or repeated. If it still runs elsewhere, that run stops.
                      </p>
                    </Command>
                  )}
                </td>
              </tr>
            ))}
          </Table>
        )}
      </Response>
    </Section>
  )
}
