import { Link } from 'wouter-preact'
import { address, call, type Schemas } from '../api'
import { count, many } from '../format'
import { useGet } from '../live'
import { someChannel, useRights } from '../rights'
import { ChannelInput, Command, Field } from '../ui/command'
import { Response, Section } from '../ui/page'
import { useCursor } from '../ui/paging'
import { useTime } from '../ui/past'
import { useSelection } from '../ui/selection'
import { Table } from '../ui/table'
import { Ago, ChannelLink, KeyName, MessageLink, State, Why } from '../ui/value'
import { Close } from './circuits_close'

type Circuit = Schemas['KeyCircuit']

const useCircuits = (channel?: string, routingKey?: string, asOf?: string) =>
  useGet(
    '/v1/circuits',
    { query: { channel, routingKey, asOf, limit: 1000, cursor: useCursor('circuits') } },
    { every: asOf ? 0 : 10 },
  )

const keyOf = ({ channel, routingKey }: Circuit) => JSON.stringify([channel, routingKey])

/** The routing keys that a circuit breaker blocks after a dead letter. */
export function Circuits({ channel, routingKey }: { channel?: string; routingKey?: string }) {
  const may = useRights()
  const { asOf } = useTime()
  const circuits = useCircuits(channel, routingKey, asOf)
  const { selected, box, bar, clear } = useSelection(circuits, circuits.data?.circuits ?? [], keyOf, 'circuits')
  const selects = !asOf && may('recover', channel ?? someChannel)
  return (
    <Section
      title="Circuits"
      actions={
        <>
          <Close allowed={selects} circuits={selected} done={clear} />
          {channel && routingKey === undefined && (
            <Close allowed={selects} allOf={channel} circuits={circuits.data?.circuits ?? []} done={clear} />
          )}
          <Open queue={channel} routingKey={routingKey} />
        </>
      }
    >
      <Response of={circuits} paged="circuits">
        {({ circuits }) => (
          <Table
            label="Circuits that are not closed"
            head={[
              ...(selects
                ? [
                    box(
                      'Select all circuits',
                      circuits.filter((circuit) => may('recover', circuit.channel)),
                    ),
                  ]
                : []),
              'Routing key',
              'Queue',
              'Circuit',
              'Since',
              'Reason',
              '#Dead letters',
              'Next probe',
            ]}
            empty="No circuit breaker is open. A dead letter in a FIFO queue opens that of its routing key, so that no later message overtakes it."
          >
            {circuits.map((circuit) => {
              const { channel, routingKey, state, openedAt, reason, messageId, deadLetters, probeAt } = circuit
              return (
                <tr key={keyOf(circuit)}>
                  {selects && (
                    <td class="pick">
                      {may('recover', channel) && box(`Select ${routingKey || 'no key'} of ${channel}`, [circuit])}
                    </td>
                  )}
                  <td>
                    <KeyName of={routingKey} />
                  </td>
                  <td>
                    <ChannelLink name={channel} />
                  </td>
                  <td>
                    <State of={state} />
                  </td>
                  <td>
                    <Ago at={openedAt} />
                  </td>
                  <td class="whole">
                    {messageId ? (
                      <>
                        message <MessageLink id={messageId} channel={channel} /> <Why of={circuit} />
                      </>
                    ) : (
                      reason
                    )}
                    {circuit.counts && <Kinds of={circuit.counts} />}
                  </td>
                  <td class="number">
                    <Link href={address('/dead-letters', { query: { channel, routingKey, asOf } })}>
                      {deadLetters === undefined ? 'show' : count(deadLetters)}
                    </Link>
                  </td>
                  <td>{probeAt ? <Ago at={probeAt} /> : state === 'open' ? 'never' : 'now'}</td>
                </tr>
              )
            })}
          </Table>
        )}
      </Response>
      {bar()}
    </Section>
  )
}

function Kinds({ of }: { of: Schemas['CircuitCounts'] }) {
  const kinds = (['failed', 'held', 'skipped'] as const).filter((kind) => of[kind] > 0)
  return (
    <div class="quiet">
      {kinds.map((kind) => `${count(of[kind])} ${kind}`).join(', ')}
      {of.heldExpired > 0 && `; ${count(of.heldExpired)} past the TTL`}
    </div>
  )
}

function Open({ queue = '', routingKey = '' }: { queue?: string; routingKey?: string }) {
  const may = useRights()
  return (
    <Command
      allowed={may('recover', queue || someChannel)}
      label="Open a circuit"
      fields={{ name: queue, key: routingKey }}
      run={async ({ values: { name, key } }) => {
        const { changed, messages } = await call('post', '/v1/queues/{name}/circuits/open', {
          path: { name },
          query: { routingKey: key },
        })
        return changed
          ? `The circuit is open. ${many(messages, 'message')} moved to the dead-letter queue.`
          : 'It was open before.'
      }}
    >
      {({ values, set, field }) => (
        <>
          <p>
            All waiting and new messages of a routing key go to the dead letters, until you close the circuit. Other keys go on.
            Use it to hold back a customer while you look for a fault.
          </p>
          <Field name="Queue" hint="A FIFO queue.">
            <ChannelInput required kind="queue" value={values.name} onInput={(name) => set({ name })} />
          </Field>
          <Field name="Routing key" hint="If it is empty, this holds back the messages without a key.">
            <input {...field('key')} />
          </Field>
        </>
      )}
    </Command>
  )
}
