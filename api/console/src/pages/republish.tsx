import { useQuery } from '@tanstack/preact-query'
import { useSearchParams } from 'wouter-preact'
import { call, type Refusal, type Schemas } from '../api'
import { bytes, count, many } from '../format'
import { useGet } from '../live'
import { Command } from '../ui/command'
import { Filter, Filters } from '../ui/filters'
import { Note, Page, Response, Section } from '../ui/page'
import { Table } from '../ui/table'
import { Ago, ChannelLink, KeyName, MessageLink } from '../ui/value'

/** Republishes a channel's past messages, after a dry run that counts them. */
export default function Republish() {
  const [query] = useSearchParams()
  const { source, target, since, until, key, rate, ackedBy, ids, again } = Object.fromEntries(query)
  const recall = { ackedBy, ids: ids?.match(/\d+/g)?.map(Number) ?? (ids ? [] : undefined), again: again === 'yes' || undefined }
  return (
    <Page
      title="Republish"
      about="Replay the past messages of a channel, acked or not: to test a consumer, or to recall what a broken one has processed."
    >
      <Section title="New republish">
        <Filters label="Preview">
          <Filter name="source" label="Source" placeholder="orders" required />
          <Filter name="target" label="Target" placeholder="orders-check" required />
          <Filter name="ackedBy" label="Acked by" placeholder="anyone, or billing-v42@*" />
          <Filter name="ids" label="Message ids" placeholder="all, or 12, 15" pattern="[\d\s,]*" />
          <Filter name="since" label={ackedBy ? 'Acked since' : 'Published since'} type="datetime-local" />
          <Filter name="until" label="Until" type="datetime-local" />
          <Filter name="key" label="Routing keys" placeholder="all, or orders.#" />
          <Filter name="rate" label="Rate per second" type="number" placeholder="no limit" />
          <Filter name="again" label="Inboxes">
            <option value="">skip what they have processed</option>
            <option value="yes">process the messages again</option>
          </Filter>
        </Filters>
        {source && target && <Plan of={{ source, target, since, until, key, rate: Number(rate) || undefined, ...recall }} />}
      </Section>
      <List />
    </Page>
  )
}

const listed = 20 // messages in the preview of a recall

/** Counts what a replay would publish, and then publishes it. */
function Plan({ of: body }: { of: Schemas['RepublishRequest'] }) {
  const plan = useQuery<Schemas['Republish'], Refusal>({
    queryKey: ['/v1/republishes', body],
    queryFn: ({ signal }) => call('post', '/v1/republishes', { body: { ...body, dryRun: true, limit: listed } }, { signal }),
    staleTime: Number.POSITIVE_INFINITY,
    gcTime: 0,
  })
  return (
    <Response of={plan}>
      {({ source, target, messages, bytes: size, copies, unroutable, gone, to, preview }) => (
        <>
          <Note>
            <p>
              {many(messages, 'message')} ({bytes(size)}) of {source} would be published into {target}
              {copies !== messages && `, and links would make ${many(copies, 'message')} of them`}.
              {unroutable > 0 && ` No link takes ${count(unroutable)}.`}
              {gone > 0 && ` The payload of ${count(gone)} is gone.`}
            </p>
            {messages > 0 && (
              <Command
                label={body.again ? 'Start the recall' : 'Start the republish'}
                run={async () => {
                  const done = await call('post', '/v1/republishes', { body: { ...body, to } }) // not what came after the preview
                  return `${many(done.messages, 'message')} republished.`
                }}
              >
                <p>
                  {target} gets {many(messages, 'new message')}. Its consumers will process them like any other. Keep this page
                  open: if you close it, the republish stops, and you can resume it below.
                </p>
                {body.again && <p>A recall does not undo what the first run of these messages has done.</p>}
              </Command>
            )}
          </Note>
          {preview && messages > 0 && <Preview of={preview} total={messages} />}
        </>
      )}
    </Response>
  )
}

/** The first messages that a recall selects, and what all of them have caused. */
function Preview({ of: { messages, effects, behind }, total }: { of: Schemas['RecallPreview']; total: number }) {
  return (
    <>
      <Table label="Selected messages" head={['Message', 'Routing key', 'Acked by', 'Acked']} empty="">
        {messages.map((m) => (
          <tr key={m.messageId}>
            <td>
              <MessageLink id={m.messageId} />
            </td>
            <td>
              <KeyName of={m.routingKey} />
            </td>
            <td>{m.ackedBy}</td>
            <td>{m.ackedAt && <Ago at={m.ackedAt} />}</td>
          </tr>
        ))}
      </Table>
      {total > messages.length && <p class="quiet">And {count(total - messages.length)} more.</p>}
      <Table label="Effects" head={['Effects in', '#Messages']} empty="No message names them as its cause.">
        {effects.map((e) => (
          <tr key={e.channel}>
            <td>{e.channel ? <ChannelLink name={e.channel} /> : 'channels that you may not read'}</td>
            <td class="number">{count(e.messages)}</td>
          </tr>
        ))}
      </Table>
      {behind && (
        <Note kind="warn">
          The newest effects are not counted:{' '}
          {behind === 'transaction' ? 'a transaction that has published is still open.' : 'the projection causes is behind.'}
        </Note>
      )}
    </>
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
