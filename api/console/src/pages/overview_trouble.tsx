import { Link } from 'wouter-preact'
import { address, type Schemas } from '../api'
import { brief, many, span } from '../format'
import { Section } from '../ui/page'
import { Table } from '../ui/table'
import { ChannelLink, channelPath, pointPath } from '../ui/value'

type Labels = Record<string, string | undefined>

/** The text of an alert's row, given the measured value, and the page on which to fix it. */
interface Wording {
  problem: (value: number, labels: Labels, detail: string) => string
  action: string
  path: (channel: string, labels: Labels) => string
}

const toPoint = (stream: string, { point }: Labels) => pointPath(stream, point)

/** The alerts about channels, the worst first. */
const wordings: Record<string, Wording> = {
  LeatPointStopped: {
    problem: (_, { point }, detail) => `${point} ${detail.slice(detail.indexOf('has stopped: '))}`,
    action: 'Resume or skip',
    path: toPoint,
  },
  LeatReaderLostMessages: {
    problem: (n, { point }) => `${point} lost ${many(n, 'message')}`,
    action: 'Reset the point',
    path: toPoint,
  },
  LeatQueueAlmostFull: {
    problem: (part) => `${Math.floor(part * 100)} % full`,
    action: 'Review the limit',
    path: (queue) => address(channelPath(queue), { query: { tab: 'settings' } }),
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
    path: (channel) => address('/dead-letters', { query: { channel } }),
  },
}

const channelOf = ({ labels }: Schemas['Finding']) => labels?.queue ?? labels?.stream

export const ofChannel = (finding: Schemas['Finding']) => channelOf(finding) !== undefined

interface Problem {
  text: string
  detail: string
  notice?: boolean
  action: string
  path: string
}

/** Returns the problems of each channel. Both are in order, the worst first. */
function problemsOf(alerts: Schemas['Alert'][]): Map<string, Problem[]> {
  const rank = ({ name }: Schemas['Alert']) => Object.keys(wordings).indexOf(name)
  const channels = new Map<string, Problem[]>()
  for (const { name, notice, findings } of alerts.toSorted((a, b) => rank(a) - rank(b))) {
    for (const finding of findings.filter(ofChannel)) {
      const { labels = {}, value = 0, detail } = finding
      const channel = channelOf(finding) as string
      const { problem, action, path } = wordings[name] ?? { problem: () => detail, action: 'Open', path: channelPath }
      const found = { text: problem(value, labels, detail), detail, notice, action, path: path(channel, labels) }
      channels.set(channel, [...(channels.get(channel) ?? []), found])
    }
  }
  return channels
}

/** One row for each channel that an alert names, with its figures and the next step. */
export function Trouble({ of: { alerts, alertBacklogs = [], alertLags = [] } }: { of: Schemas['Overview'] }) {
  const channels = [...problemsOf(alerts)]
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
          const queue = alertBacklogs.find((b) => b.queue === channel)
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
