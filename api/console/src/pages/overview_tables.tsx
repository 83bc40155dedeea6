import { useMemo, useRef } from 'preact/hooks'
import { Link } from 'wouter-preact'
import type { Schemas } from '../api'
import { brief, count, span } from '../format'
import { Section } from '../ui/page'
import { Table } from '../ui/table'
import { ChannelLink, Figure, pointPath } from '../ui/value'
import { type Problem, pauseOf } from './overview_problems'

const shown = 10 // rows of each table

/** The queues whose messages have waited longest, except those that the page has listed already. */
export function Backlogs({ of, listed, limit }: { of: Schemas['Overview']; listed: Problem[]; limit: number }) {
  const names = new Set(listed.map(({ channel }) => channel))
  const backlogs = of.backlogs.filter(({ queue }) => !names.has(queue))
  const others = of.backlogs.some(({ queue }) => names.has(queue))
  if (others && backlogs.length === 0) {
    return null
  }
  return (
    <Section title={others ? 'Other queues' : 'Queues'} actions={<Link href="/channels?sort=oldest">All channels</Link>}>
      <Table
        most={shown}
        label="Queues, the longest wait first"
        head={[
          'Queue',
          'Consumers',
          '#Longest wait',
          '#Ready',
          '#Delayed',
          '#Retrying',
          '#In flight',
          '#Failed*',
          '#Expired*',
          '#Dead letters',
        ]}
        empty={of.queues === 0 ? 'There is no queue yet. Declare one under Channels.' : 'All queues are empty.'}
      >
        {backlogs.map((b) => (
          <tr key={b.queue}>
            <td class="lead">
              <ChannelLink name={b.queue} /> {b.paused && <span class="quiet">paused: {pauseOf(of, b.queue)}</span>}
              {b.throttled && <span class="quiet">limited to {b.deliveryRate}/s</span>}
            </td>
            <td>{consumersOf(b)}</td>
            <td class="number">{b.oldestMessageId ? span(b.waitSeconds) : '–'}</td>
            <td class="number">
              <Figure of={b.ready} />
            </td>
            <td class="number">
              <Figure of={b.delayed - (b.retrying ?? 0)} />
            </td>
            <td class="number">
              <Figure of={b.retrying ?? 0} />
            </td>
            <td class="number">
              <Figure of={b.inFlight} />
            </td>
            <td class="number">
              <Figure of={b.failed ?? 0} />
            </td>
            <td class="number">
              <Figure of={b.expired ?? 0} />
            </td>
            <td class="number">
              <Figure of={b.dead} />
            </td>
          </tr>
        ))}
      </Table>
      {backlogs.length > 0 && <p class="quiet">* Failed attempts and expired messages of the last 10 minutes.</p>}
      {of.backlogs.length >= limit && (
        <p class="quiet">The overview ends after {count(limit)} queues. Any others are under All channels.</p>
      )}
    </Section>
  )
}

/** Polling consumers have no connection, so they are inferred from their messages. */
function consumersOf({ consumers, inFlight, idleSeconds, ready }: Schemas['Backlog']): string {
  if (consumers > 0) {
    return `${brief(consumers)} connected`
  }
  if (inFlight > 0) {
    return 'polling'
  }
  if (idleSeconds !== undefined) {
    return `seen ${span(Math.max(1, idleSeconds))} ago`
  }
  return ready > 0 ? 'none' : '–'
}

const keyOf = ({ stream, point, mirror }: Schemas['ReaderLag']) => JSON.stringify([stream, point, mirror])

/** Compares each lag with that of half a minute ago, or with the first one since. */
function useTrend({ at, lags }: Schemas['Overview']): (of: Schemas['ReaderLag']) => string {
  const seen = useRef<{ at: number; lags: Map<string, number> }[]>([])
  const earlier = useMemo(() => {
    const now = Date.parse(at)
    const before = seen.current.filter((look, i, all) => now - look.at < 30_000 || i === all.length - 1)
    seen.current = [...before, { at: now, lags: new Map(lags.map((lag) => [keyOf(lag), lag.lag])) }]
    return before
  }, [at])
  return (of) => {
    const then = earlier.map((look) => look.lags.get(keyOf(of))).find((lag) => lag !== undefined)
    return then === undefined ? '–' : of.lag > then ? 'growing' : of.lag < then ? 'shrinking' : 'steady'
  }
}

/** The replication points and mirrors that are furthest behind. */
export function Lags({ of, limit }: { of: Schemas['Overview']; limit: number }) {
  const trendOf = useTrend(of)
  if (of.lags.length === 0) {
    return null
  }
  return (
    <Section title="Consumer lag">
      <Table
        label="Replication points and mirrors, the oldest unread message first"
        head={['Point or mirror', 'Stream', 'Readers', '#Oldest unread', '#Lag', 'Trend']}
        most={shown}
      >
        {of.lags.map((lag) => {
          const { stream, point, mirror, readers, paused, failed, retrying } = lag
          const trend = trendOf(lag)
          return (
            <tr key={keyOf(lag)}>
              <td class="lead">
                {stream && point ? (
                  <Link href={pointPath(stream, point)} class="name">
                    {point}
                  </Link>
                ) : (
                  <span class="name">{mirror}</span>
                )}{' '}
                <span class="quiet">
                  {mirror
                    ? 'mirror'
                    : failed
                      ? 'stopped'
                      : retrying
                        ? 'retrying'
                        : paused && `paused: ${pauseOf(of, stream, point)}`}
                </span>
              </td>
              <td>{stream ? <ChannelLink name={stream} /> : 'event log'}</td>
              <td>{mirror ? (failed ? 'failed' : 'running') : readers > 0 ? `${readers} connected` : 'none'}</td>
              <td class="number">{span(lag.lagSeconds)}</td>
              <td class="number">{brief(lag.lag)}</td>
              <td>{trend === 'growing' ? <span class="state dead">growing</span> : trend}</td>
            </tr>
          )
        })}
      </Table>
      {of.lags.length >= limit && (
        <p class="quiet">The overview ends after {count(limit)} points and mirrors. Each stream lists all of its points.</p>
      )}
    </Section>
  )
}
