import { Link } from 'wouter-preact'
import { address, call, type Schemas } from '../api'
import { brief, bytes, count, many, span } from '../format'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Chart, overTime } from '../ui/chart'
import { Command, Field, withWarning } from '../ui/command'
import { errorQueueOf } from '../ui/forwarded'
import { Empty } from '../ui/listing'
import { Note, Response, Section } from '../ui/page'
import { SpanChoice, useTime } from '../ui/past'
import { Pause } from '../ui/pause'
import { dryRun, type Previewed } from '../ui/preview'
import { inSteps } from '../ui/progress'
import { Table } from '../ui/table'
import { Ago, Card, channelPath, KeyName, MessageLink, UndoLink, Why } from '../ui/value'
import { Circuits } from './circuits'
import { Consumers } from './queue_consumers'
import { OrderAfterRestore } from './restore'
import { ReturnAll, useHoldsFailures } from './return'

const loadOf = (name: string) => (signal: AbortSignal) => call('get', '/v1/channels/{name}', { path: { name } }, { signal })

/** A queue's depth and activity, now or at a past point in time. */
export default function QueueNow({ channel }: { channel: Schemas['Channel'] }) {
  const may = useRights()
  const { asOf } = useTime()
  const { name, mode, policy } = channel
  const holdsFailures = useHoldsFailures(channel)
  return (
    <>
      {policy?.paused && (
        <Note kind="warn">
          {asOf ? 'The queue was paused' : 'The queue is paused, and delivers no messages'}: {policy.paused}
        </Note>
      )}
      {!!policy?.deliveryRate && (
        <Note>
          The queue delivers at most {policy.deliveryRate} {policy.deliveryRate === 1 ? 'message' : 'messages'} per second,
          however many consumers it has. That is its{' '}
          <Link href={address(channelPath(name), { query: { tab: 'settings', asOf } })}>delivery rate</Link>.
        </Note>
      )}
      <Section
        title="Messages"
        actions={
          <>
            <SpanChoice />
            <Pause
              allowed={may('configure', name)}
              name={name}
              paused={policy?.paused}
              get={async (signal) => (await loadOf(name)(signal)).policy?.paused}
              set={(paused) => call('patch', '/v1/channels/{name}', { path: { name }, body: { policy: { paused } } })}
            >
              {policy?.paused
                ? 'The queue delivers messages again, at all brokers.'
                : 'The queue takes messages and delivers none, at all brokers, until somebody resumes it. Running handlers finish. Workers give back what they have only prefetched, except over AMQP. Messages still expire.'}
            </Pause>
            <ReturnAll of={channel} over={!holdsFailures} />
            <RetryNow of={channel} />
            <CancelKey queue={channel.name} />
            <Purge of={channel} />
          </>
        }
      >
        <Numbers of={channel} />
      </Section>
      <History of={name} />
      {mode === 'fifo' && <Circuits channel={name} />}
      {asOf ? (
        <Note>
          Consumers and failing keys are known for now only. The{' '}
          <Link href={address('/log', { query: { channel: name, until: asOf } })}>log</Link> says who did what until then.
        </Note>
      ) : (
        <>
          <Consumers of={name} holdsFailures={holdsFailures} />
          <Failures of={name} />
        </>
      )}
    </>
  )
}

function Numbers({ of: { name, counts, policy } }: { of: Schemas['Channel'] }) {
  const { asOf } = useTime()
  const now = useGet('/v1/channels/{name}', { path: { name } }, { every: 5, enabled: asOf !== undefined }).data?.counts
  if (!counts) {
    return null
  }
  const limit = policy?.limit
  const errorQueue = errorQueueOf(policy)
  const parts: [string, 'ready' | 'delayed' | 'inFlight' | 'dead', string?][] = [
    ['Ready', 'ready', counts.ready > 0 ? `oldest: ${span(counts.oldestReadySeconds)}` : undefined],
    ['Delayed', 'delayed', counts.retrying > 0 ? `of these, ${brief(counts.retrying)} retrying` : undefined],
    ['In flight', 'inFlight', counts.inFlight > 0 ? `longest: ${span(counts.oldestInFlightSeconds)}` : undefined],
    [
      'Dead letters',
      'dead',
      counts.openCircuits > 0 ? many(counts.openCircuits, 'open circuit') : errorQueue && `new ones go to ${errorQueue}`,
    ],
  ]
  return (
    <div class="cards">
      {parts.map(([title, state, about]) => (
        <Card
          key={state}
          name={title}
          value={
            <Link
              href={
                state === 'dead' && !asOf
                  ? address('/dead-letters', { query: { channel: name } })
                  : address(channelPath(name), { query: { tab: 'messages', state, asOf } })
              }
            >
              {brief(counts[state])}
            </Link>
          }
          about={
            <>
              {about} {now && asOf && <div>{difference(counts[state], now[state])}</div>}
            </>
          }
        />
      ))}
      {counts.full !== undefined && limit && (
        <Card
          name="Limit"
          value={`${Math.floor(counts.full * 100)} %`}
          about={`of ${[limit.messages > 0 && many(limit.messages, 'message'), limit.bytes > 0 && bytes(limit.bytes)].filter(Boolean).join(' and ')}`}
        />
      )}
    </div>
  )
}

function difference(then: number, now: number): string {
  const change = now - then
  return change === 0 ? 'the same now' : `now ${brief(now)} (${change > 0 ? '+' : '−'}${brief(Math.abs(change))})`
}

const retry = '/v1/queues/{name}/retry'

function RetryNow({ of: { name, counts } }: { of: Schemas['Channel'] }) {
  const may = useRights()
  return (
    <Command
      allowed={may('recover', name)}
      label="Retry now"
      title={`Retry messages of ${name} now`}
      disabled={!counts?.retrying}
      stoppable
      load={loadOf(name)}
      fields={{ routingKey: '' }}
      preview={({ values: { routingKey } }) =>
        dryRun(
          retry,
          { path: { name }, body: { routingKey: routingKey || undefined } },
          {
            bound: ({ countedAt }) => ({ failedBefore: countedAt }),
            moves: 'Messages that fail after its first count keep their backoff.',
          },
        )
      }
      run={async ({ shown, ...run }) => {
        const { retried } = await inSteps(retry, shown.request, run, {
          all: shown.retried,
          done: (soFar) => soFar.retried,
          words: (n) => `${many(n, 'message was', 'messages were')} made due`,
        })
        return retried > 0 ? (
          `${many(retried, 'message is', 'messages are')} due now.`
        ) : (
          <Note kind="warn">No such message was waiting for a retry.</Note>
        )
      }}
    >
      {({ current: { policy }, preview, field }) => (
        <>
          <Retrying of={preview} />
          <p>The messages keep their count of attempts, so fix the cause first: another failure uses up one more.</p>
          {policy?.paused && <Note kind="warn">The queue is paused, and delivers nothing until you resume it.</Note>}
          <Field name="Routing key" hint="Leave it empty to retry the messages of all keys.">
            <input {...field('routingKey')} />
          </Field>
        </>
      )}
    </Command>
  )
}

function Retrying({ of: preview }: { of: Previewed<Schemas['RetryNowResult']> }) {
  return (
    <Response of={preview}>
      {({ retried }) => (
        <p>
          <strong>{many(retried, 'message waits', 'messages wait')}</strong> for a retry. This ends the backoff. Delayed and
          snoozed messages and dead letters stay as they are.
        </p>
      )}
    </Response>
  )
}

/** Bounds a purge or a cancellation. Old messages can still join it: those in flight, and dead letters that somebody recovers. */
function removal<R extends { toId?: number; inFlight?: number }>(removed: (plan: R) => number) {
  return {
    bound: ({ toId }: R) => ({ toId }),
    outgrows: (now: R, shown: R) => removed(now) > removed(shown) + (shown.inFlight ?? 0),
    moves:
      'Messages that arrive after its first count stay. One in flight is removed if it returns to the queue before you confirm.',
  }
}

function CancelKey({ queue }: { queue: string }) {
  const may = useRights()
  return (
    <Command
      allowed={may('cancel', queue)}
      label="Cancel by key"
      title={`Cancel messages in ${queue}`}
      danger
      fields={{ routingKey: '' }}
      preview={({ values: { routingKey } }) =>
        routingKey
          ? dryRun(
              '/v1/queues/{name}/cancel',
              { path: { name: queue }, body: { routingKey } },
              removal((plan: Schemas['CancelResult']) => plan.cancelled),
            )
          : undefined
      }
      run={async ({ shown }) => {
        const { cancelled, warning, event } = await call('post', '/v1/queues/{name}/cancel', shown.request)
        return cancelled > 0 || warning ? (
          withWarning(
            <>
              {many(cancelled, 'message')} left the queue. <UndoLink queue={queue} reason="cancelled" event={event} />
            </>,
            warning,
          )
        ) : (
          <Note kind="warn">No message with this key was waiting.</Note>
        )
      }}
    >
      {({ values: { routingKey }, preview, field }) => (
        <>
          <p>
            This removes the ready and delayed messages of one key, and those that its circuit holds. The log keeps them. Messages
            in flight and other dead letters stay.
          </p>
          <Field name="Routing key">
            <input {...field('routingKey')} required />
          </Field>
          {routingKey && <Waiting of={preview} />}
          <OrderAfterRestore queue={queue} />
        </>
      )}
    </Command>
  )
}

/** Counts the ready, delayed and held messages of a key. */
function Waiting({ of: preview }: { of: Previewed<Schemas['CancelResult']> }) {
  return (
    <Response of={preview}>
      {({ cancelled, held = 0, inFlight = 0 }) => (
        <p>
          This key has {many(cancelled - held, 'waiting message')} now{held > 0 && `, and its circuit holds ${count(held)}`}.
          {inFlight > 0 && ` ${many(inFlight, 'message in flight stays', 'messages in flight stay')}.`}
        </p>
      )}
    </Response>
  )
}

function Purge({ of: { name, counts } }: { of: Schemas['Channel'] }) {
  const may = useRights()
  return (
    <Command
      allowed={may('recover', name)}
      label="Purge"
      title={`Purge ${name}`}
      danger
      disabled={!counts?.ready && !counts?.delayed && !counts?.openCircuits}
      preview={() =>
        dryRun(
          '/v1/queues/{name}/purge',
          { path: { name } },
          removal((plan: Schemas['PurgeResult']) => plan.purged),
        )
      }
      run={async ({ shown }) => {
        const { purged, warning, event } = await call('post', '/v1/queues/{name}/purge', shown.request)
        return withWarning(
          <>
            {many(purged, 'message')} left the queue. The log keeps {purged === 1 ? 'it' : 'them'}.{' '}
            <UndoLink queue={name} event={event} />
          </>,
          warning,
        )
      }}
    >
      {({ preview }) => (
        <>
          <Purging of={preview} />
          <OrderAfterRestore queue={name} />
        </>
      )}
    </Command>
  )
}

function Purging({ of: preview }: { of: Previewed<Schemas['PurgeResult']> }) {
  return (
    <Response of={preview}>
      {({ purged, held = 0, inFlight = 0 }) => (
        <>
          <p>
            This removes all ready and delayed messages: now <strong>{count(purged - held)}</strong>. No consumer will get them.
            While the log keeps them, you can restore them on the tab Purged.
          </p>
          {held > 0 && <p>It also removes the messages that circuits hold: now {count(held)}.</p>}
          <p>
            {many(inFlight, 'message')} in flight and the {held > 0 && 'other '}dead letters stay.
            {inFlight > 0 && ' To include those that workers have not begun, pause the queue first.'}
          </p>
        </>
      )}
    </Response>
  )
}

/** Depth, rates and latencies up to the moment that the page shows. */
function History({ of: channel }: { of: string }) {
  const { asOf, text, seconds, step } = useTime()
  const end = Math.ceil((asOf ? Date.parse(asOf) : Date.now()) / 60_000) * 60
  const time = (at: number) => new Date(at * 1000).toISOString()
  const query = { channel, from: time(end - seconds), to: time(end), step: `${step / 60}m` }
  const every = asOf ? 0 : 15
  const totals = useGet('/v1/stats', { query: { ...query, total: true } }, { every })
  const latencies = useGet('/v1/stats', { query }, { every })
  return (
    <div class="beside">
      <Response of={totals}>
        {(stats) => {
          const { times, values } = overTime(stats, step)
          const rate = (pick: (s: Schemas['Statistics']) => number) => values(pick).map((n) => (n * 60) / step)
          return (
            <>
              <Section title="Queue depth">
                <Chart
                  label={`Queue depth, ${text}`}
                  times={times}
                  series={[
                    { name: 'waiting', colour: 'ready', values: values((s) => s.waiting) },
                    { name: 'dead', colour: 'dead', sparse: true, values: values((s) => s.dead) },
                  ]}
                />
              </Section>
              <Section title="Messages per minute">
                <Chart
                  label={`Messages per minute, ${text}`}
                  times={times}
                  series={[
                    { name: 'in', colour: 'delayed', values: rate((s) => s.published + s.copied) },
                    { name: 'acked', colour: 'done', values: rate((s) => s.acked) },
                    { name: 'failed attempts', colour: 'flight', sparse: true, values: rate((s) => s.failed ?? 0) },
                    { name: 'expired', colour: 'gone', sparse: true, values: rate((s) => s.expired) },
                    { name: 'dead-lettered', colour: 'dead', sparse: true, values: rate((s) => s.deadLettered) },
                  ]}
                />
              </Section>
            </>
          )
        }}
      </Response>
      <Response of={latencies}>
        {(stats) => {
          const { times, values } = overTime(stats, step)
          const acked = values((s) => s.ack.count)
          const latency = (part: 'p50Seconds' | 'p99Seconds') =>
            values((s) => s.ack[part]).map((seconds, i) => (acked[i] ? seconds : null))
          return (
            <Section title="Latency from publish to ack">
              {acked.some((n) => n > 0) ? (
                <Chart
                  label={`Time from the publish to the ack, ${text}`}
                  times={times}
                  write={span}
                  series={[
                    { name: 'median', colour: 'ready', values: latency('p50Seconds') },
                    { name: '99 %', colour: 'flight', values: latency('p99Seconds') },
                  ]}
                />
              ) : (
                <Empty>No message was acked.</Empty>
              )}
            </Section>
          )
        }}
      </Response>
    </div>
  )
}

function Failures({ of: channel }: { of: string }) {
  const failures = useGet('/v1/failures', { query: { channel, limit: 10 } }, { every: 15 })
  return (
    <Section title="Failing keys">
      <Response of={failures} rest="leat failures lists more.">
        {({ failures }) => (
          <Table
            label="Failing keys"
            head={['Routing key', 'Reason', '#Failed attempts', '#Dead letters', 'Last message', 'Last failure']}
            empty="No message has failed."
          >
            {failures.map((f) => (
              <tr key={`${f.routingKey} ${f.reason}`}>
                <td class="lead">
                  <KeyName of={f.routingKey} />
                </td>
                <td class="whole">
                  <Why of={{ reason: f.reason }} />
                </td>
                <td class="number">{count(f.failures)}</td>
                <td class="number">{count(f.dead)}</td>
                <td>
                  <MessageLink id={f.lastMessage} channel={channel} />
                </td>
                <td>
                  <Ago at={f.lastAt} />
                </td>
              </tr>
            ))}
          </Table>
        )}
      </Response>
    </Section>
  )
}
