import { useRef } from 'preact/hooks'
import { Link } from 'wouter-preact'
import { address, call, type Schemas } from '../api'
import { brief, count, many, span } from '../format'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Command, Field } from '../ui/command'
import { Response, Section } from '../ui/page'
import { Table } from '../ui/table'
import { Ago, channelPath, MessageLink } from '../ui/value'

type Consumer = Schemas['ConsumerActivity']

const recent = 20 // consumers that are listed even if they are gone

const needsOne = 'Start the program that consumes this queue, or check its log.'
const needsNone = 'An error queue needs no consumer, and a message that is acked here can no longer be returned.'

/**
 * Chooses the rows of the table. At first, whoever has held a message longest is on top. After that rows keep their
 * places, so that no other consumer's button moves under the pointer.
 */
function useRows(consumers: Consumer[] = []): Consumer[] {
  const names = useRef(new Set<string>()).current
  const heldSince = ({ heldSince }: Consumer) => (heldSince ? Date.parse(heldSince) : Number.MAX_SAFE_INTEGER)
  const wanted = consumers.filter(({ connections, inFlight }, i) => i < recent || connections?.length || inFlight)
  for (const { consumer } of wanted.toSorted((a, b) => heldSince(a) - heldSince(b))) {
    names.add(consumer)
  }
  const byName = new Map(consumers.map((c) => [c.consumer, c]))
  return [...names].flatMap((name) => byName.get(name) ?? [])
}

/** Who takes the messages of a queue, and what each holds. */
export function Consumers({ of: channel, holdsFailures }: { of: string; holdsFailures: boolean }) {
  const may = useRights()

  const consumers = useGet('/v1/consumers', { query: { channel, limit: 1000 } }, { every: 5 })
  const rows = useRows(consumers.data?.consumers)
  return (
    <Section title="Consumers">
      <Response of={consumers}>
        {({ consumers }) => (
          <>
            <Table
              label="Consumers"
              head={[
                'Consumer',
                'Connected from',
                '#Prefetch',
                'Last seen',
                '#In flight',
                'Since',
                '#Delivered',
                '#Acked',
                '#Failed',
                '',
              ]}
              empty={`Nobody is connected, or has taken a message. ${holdsFailures ? needsNone : needsOne}`}
            >
              {rows.map((c) => (
                <tr key={c.consumer}>
                  <td class="lead">
                    <Link class="name" href={address('/log', { query: { channel, actor: c.consumer } })}>
                      {c.consumer || 'not known'}
                    </Link>
                  </td>
                  <td>
                    {c.connections && (c.connections[1] ? many(c.connections.length, 'connection') : c.connections[0]?.client)}
                  </td>
                  <td class="number">{[...new Set(c.connections?.map((one) => count(one.prefetch)))].join(', ')}</td>
                  <td>
                    <Ago at={c.lastSeen} />
                  </td>
                  <td class="number">{c.inFlight ? <Link href={inFlightOf(c)}>{count(c.inFlight)}</Link> : c.inFlight}</td>
                  <td>
                    {c.heldSince && <Ago at={c.heldSince} />}{' '}
                    {c.oldestMessageId && <MessageLink id={c.oldestMessageId} channel={channel} />}
                  </td>
                  <td class="number">{brief(c.delivered)}</td>
                  <td class="number">{brief(c.acked)}</td>
                  <td class="number">{brief(c.failed)}</td>
                  <td class="whole">
                    <div class="actions">
                      <Relieve of={c} verb="release" />
                      <Relieve of={c} verb="disconnect" />
                      {c.consumer && c.acked > 0 && may('recover', channel) && <Link href={recallOf(c)}>Recall</Link>}
                    </div>
                  </td>
                </tr>
              ))}
            </Table>
            {rows.length < consumers.length && <p class="quiet">Consumers that were here earlier are left out.</p>}
          </>
        )}
      </Response>
    </Section>
  )
}

const inFlightOf = ({ channel, consumer }: Consumer) =>
  address(channelPath(channel), { query: { tab: 'messages', state: 'inFlight', consumer } })

/** Returns the address of the preview of a recall of what a consumer has acked in the day before it was last seen. */
function recallOf({ channel, consumer, lastSeen }: Consumer): string {
  const since = new Date(Date.parse(lastSeen) - 86_400_000).toISOString()
  return address('/republish', { query: { source: channel, target: channel, ackedBy: consumer, since } })
}

/** Takes the messages from a consumer, or from one of its connections. */
function Relieve({ of, verb }: { of: Consumer; verb: 'release' | 'disconnect' }) {
  const may = useRights()
  const { channel: name, consumer, inFlight } = of
  const connections = of.connections ?? []
  const release = verb === 'release'
  const who = consumer || 'the consumer without a name'
  return (
    <Command
      allowed={may('recover', name)}
      label={release ? 'Release' : 'Disconnect'}
      title={release ? `Release the messages of ${who}` : `Disconnect ${who}`}
      danger={!release}
      over={release ? !inFlight : connections.length === 0}
      fields={{ chosen: '' }}
      run={async ({ values: { chosen } }) => {
        const body = { consumer, address: chosen || undefined }
        const done = await call('post', `/v1/queues/{name}/consumers/${verb}`, { path: { name }, body })
        const released = `${many(done.released, 'message')} went back to the queue.`
        return release ? released : `${many(done.connections, 'connection')} ended, and ${released}`
      }}
    >
      {({ values: { chosen }, field }) => (
        <>
          <p>
            It holds {many((chosen ? connections.find(({ client }) => client === chosen) : of)?.inFlight ?? 0, 'message')} now.
            All that it holds when you confirm go back to the queue, and the attempts do not count. A handler that cannot be
            cancelled may still finish its message.
          </p>
          <p>
            {release
              ? 'The consumer is not disconnected, and may take messages again. If it is a hung AMQP client, disconnect it instead.'
              : 'A Leat client ends with an error, and does not connect again. An AMQP consumer is cancelled.'}
          </p>
          {(connections.length > 1 || chosen) && (
            <Field name="Connection">
              <select {...field('chosen')}>
                <option value="">All of them</option>
                {chosen && !connections.some(({ client }) => client === chosen) && <option value={chosen}>{chosen}: gone</option>}
                {connections.map(({ client, since, inFlight, heldSince }) => (
                  <option key={client + since} value={client}>
                    {client}
                    {heldSince &&
                      `: holds ${many(inFlight ?? 0, 'message')}, for ${span((Date.now() - Date.parse(heldSince)) / 1000)}`}
                  </option>
                ))}
              </select>
            </Field>
          )}
        </>
      )}
    </Command>
  )
}
