import { Link } from 'wouter-preact'
import { address, type Schemas } from '../api'
import { brief, many, span } from '../format'
import { droppingKinds } from '../ui/event'
import { Section } from '../ui/page'
import { Table } from '../ui/table'
import { ChannelLink, channelPath, gist, pointPath } from '../ui/value'

type Labels = Record<string, string | undefined>

/** The text of an alert's row, given the measured value, and the page on which to fix it. */
interface Wording {
  problem: (value: number, labels: Labels, detail: string, queue?: Schemas['Backlog']) => string
  action: string
  path: (channel: string, labels: Labels) => string
}

const toPoint = (stream: string, { point }: Labels) => pointPath(stream, point)

const toSettings = (channel: string) => address(channelPath(channel), { query: { tab: 'settings' } })

const toDeadLetters = (channel: string) => address('/dead-letters', { query: { channel } })

const withError = (problem: string, queue?: Schemas['Backlog']) => (queue?.error ? `${problem}: ${gist(queue.error)}` : problem)

/** The alerts about channels, the worst first. */
const wordings: Record<string, Wording> = {
  LeatPointStopped: {
    problem: (_, { point }, detail) => `${point} ${detail.slice(detail.indexOf('has stopped: '))}`,
    action: 'Resume or skip',
    path: toPoint,
  },
  LeatReaderLostMessages: {
    problem: (n, { point }) => `${point} lost ${many(n, 'message')}`,
    action: 'Review the point',
    path: toPoint,
  },
  LeatAttemptsFail: {
    problem: (seconds, _labels, _detail, queue) => withError(`Every attempt has failed for ${span(seconds)}`, queue),
    action: 'Review and retry',
    path: channelPath,
  },
  LeatMessagesExpire: {
    problem: (seconds) => `Messages have only expired for ${span(seconds)}`,
    action: 'Check consumers',
    path: channelPath,
  },
  LeatQueueAlmostFull: {
    problem: (part) => `${Math.floor(part * 100)} % full`,
    action: 'Review the limit',
    path: toSettings,
  },
  LeatNoConsumers: { problem: (seconds) => `No consumer for ${span(seconds)}`, action: 'Check consumers', path: channelPath },
  LeatNoReaders: {
    problem: (seconds, { point }) => `No reader of ${point} for ${span(seconds)}`,
    action: 'Check readers',
    path: toPoint,
  },
  LeatMessagesWait: { problem: () => 'Messages wait too long', action: 'Check consumers', path: channelPath },
  LeatMessagesStayInFlight: {
    problem: (seconds) => `A message is in flight for ${span(seconds)}`,
    action: 'Check consumers',
    path: channelPath,
  },
  LeatStreamLag: {
    problem: (seconds, { point }) => `${point} is ${span(seconds)} behind`,
    action: 'Check readers',
    path: toPoint,
  },
  LeatCircuitOpen: {
    problem: (n) => many(n, 'open circuit'),
    action: 'Review circuits',
    path: (channel) => address('/dead-letters', { query: { channel, by: 'circuits' } }),
  },
  LeatDeadLetters: {
    problem: (n) => many(n, 'new dead letter'),
    action: 'Review dead letters',
    path: toDeadLetters,
  },
  LeatMessagesKeepFailing: {
    problem: (seconds, _labels, _detail, queue) => withError(`Some messages have kept failing for ${span(seconds)}`, queue),
    action: 'Review failures',
    path: channelPath,
  },
  LeatMessagesDropped: {
    problem: (n) => `${many(n, 'message')} dropped unprocessed`,
    action: 'Review the log',
    path: (channel) => address('/log', { query: { channel, kind: droppingKinds } }),
  },
  LeatUnroutable: { problem: (n) => many(n, 'unroutable message'), action: 'Review links', path: toSettings },
}

/** More consumers would not help a queue whose own rate limit holds its messages back. */
const throttled: Wording = {
  problem: (_value, _labels, _detail, queue) => `Messages wait for the delivery rate of ${queue?.deliveryRate}/s`,
  action: 'Review the rate',
  path: toSettings,
}

function wordingOf(alert: string, queue?: Schemas['Backlog']): Wording {
  if (alert === 'LeatMessagesWait' && queue?.throttled) {
    return throttled
  }
  return wordings[alert] ?? { problem: (_value, _labels, detail) => detail, action: 'Open', path: channelPath }
}

const channelOf = ({ labels }: Schemas['Finding']) => labels?.queue ?? labels?.stream ?? labels?.exchange

export const ofChannel = (finding: Schemas['Finding']) => channelOf(finding) !== undefined

interface Problem {
  text: string
  detail: string
  notice?: boolean
  action: string
  path: string
}

/** Returns the problems of each channel. Both are in order, the worst first. */
function problemsOf({ alerts, alertBacklogs = [], deadLetterBacklogs = [] }: Schemas['Overview']): Map<string, Problem[]> {
  const rank = ({ name }: Schemas['Alert']) => Object.keys(wordings).indexOf(name)
  const channels = new Map<string, Problem[]>()
  for (const { name, notice, findings } of alerts.toSorted((a, b) => rank(a) - rank(b))) {
    for (const finding of findings.filter(ofChannel)) {
      const { labels = {}, value = 0, detail } = finding
      const channel = channelOf(finding) as string
      const queue = alertBacklogs.find((b) => b.queue === channel)
      const { problem, action, path } = wordingOf(name, queue)
      const found = { text: problem(value, labels, detail, queue), detail, notice, action, path: path(channel, labels) }
      channels.set(channel, [...(channels.get(channel) ?? []), found])
    }
  }
  // The alert about dead letters ends after ten minutes, but they still wait for somebody's decision.
  for (const { queue, dead } of deadLetterBacklogs.filter(({ queue }) => !channels.has(queue))) {
    const text = many(dead, 'dead letter')
    channels.set(queue, [{ text, detail: text, notice: true, action: 'Review dead letters', path: toDeadLetters(queue) }])
  }
  return channels
}

/** One row for each channel that an alert names or that has dead letters, with its figures and the next step. */
export function Trouble({ of }: { of: Schemas['Overview'] }) {
  const { alerts, alertBacklogs = [], deadLetterBacklogs = [], alertLags = [] } = of
  const channels = [...problemsOf(of)]
  const cut = alerts.filter(({ count, findings }) => count > findings.length && findings.some(ofChannel))
  if (channels.length === 0) {
    return null
  }
  return (
    <Section title="Needs attention">
      <Table
        stacked
        label="Channels in trouble, the worst first"
        head={['Channel', 'Problem', '#Waiting', '#Longest wait', '#Dead letters', 'Next step']}
        empty=""
      >
        {channels.map(([channel, problems]) => {
          const queue = [...alertBacklogs, ...deadLetterBacklogs].find((b) => b.queue === channel)
          const point = alertLags.find((lag) => lag.stream === channel) // the stream's most lagging replication point
          const wait = queue?.waitSeconds ?? point?.lagSeconds
          const { action, path } = problems[0] as Problem
          return (
            <tr key={channel}>
              <td class="lead">
                <ChannelLink name={channel} /> {queue?.paused && <span class="quiet">paused</span>}
              </td>
              <td class="whole problems">
                {problems.map(({ text, detail, notice }) => (
                  <div key={text} class={`state ${notice ? 'flight' : 'dead'}`} title={detail}>
                    {text}
                  </div>
                ))}
              </td>
              <td data-label="Waiting" class="number">
                {brief(queue ? queue.ready + queue.delayed : (point?.lag ?? 0))}
              </td>
              <td data-label="Longest wait" class="number">
                {wait ? span(wait) : '–'}
              </td>
              <td data-label="Dead letters" class="number">
                {queue ? brief(queue.dead) : '–'}
              </td>
              <td class="whole">
                <Link class="button" href={path}>
                  {queue?.paused && path === channelPath(channel) ? 'Review the pause' : action}
                </Link>
              </td>
            </tr>
          )
        })}
      </Table>
      {cut.map(({ name, title, count, findings }) => (
        <p key={name} class="quiet">
          {title}: these are the worst {findings.length} of {brief(count)}.
        </p>
      ))}
    </Section>
  )
}
