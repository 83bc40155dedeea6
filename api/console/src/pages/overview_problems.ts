// Turns the findings of the alerts into one problem for each channel.

import { address, type Schemas } from '../api'
import { many, span } from '../format'
import { droppingKinds } from '../ui/event'
import { messagesPath } from '../ui/forwarded'
import { channelPath, gist, pointPath } from '../ui/value'

type Labels = Record<string, string | undefined>

/** The text of an alert's row, given the measured value, and the page on which to fix it. */
interface Wording {
  problem: (value: number, labels: Labels, detail: string, queue?: Schemas['Backlog']) => string
  action: string
  path: (channel: string, labels: Labels) => string
}

const toPoint = (stream: string, { point }: Labels) => pointPath(stream, point)

export const toSettings = (channel: string) => address(channelPath(channel), { query: { tab: 'settings' } })

const toSchedule = (_: string, { schedule }: Labels) => address('/schedules', { query: { search: schedule } })

const toDeadLetters = (channel: string) => address('/dead-letters', { query: { channel } })

const withError = (problem: string, queue?: Schemas['Backlog']) => (queue?.error ? `${problem}: ${gist(queue.error)}` : problem)

/** The alerts about channels: the worst first, a cause before its effects, and notices last. */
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
  LeatNoConsumers: { problem: (seconds) => `No consumer for ${span(seconds)}`, action: 'Check consumers', path: channelPath },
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
  LeatNoReaders: {
    problem: (seconds, { point }) => `No reader of ${point} for ${span(seconds)}`,
    action: 'Check readers',
    path: toPoint,
  },
  LeatMessagesWait: {
    problem: (seconds) => `Messages have waited for ${span(seconds)}`,
    action: 'Check consumers',
    path: channelPath,
  },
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
  LeatScheduleBlocked: {
    problem: (seconds, { schedule }) => `A failing run has blocked ${schedule} for ${span(seconds)}`,
    action: 'Review the schedule',
    path: toSchedule,
  },
  LeatScheduleExpired: {
    problem: (_, { schedule }) => `A run of ${schedule} has expired`,
    action: 'Review the schedule',
    path: toSchedule,
  },
  LeatCircuitOpen: {
    problem: (n) => many(n, 'open circuit'),
    action: 'Review circuits',
    path: (channel) => address('/dead-letters', { query: { channel, by: 'circuits' } }),
  },
  LeatDeadLetters: {
    problem: (n, _labels, _detail, queue) => (n > 0 ? many(n, 'new dead letter') : many(queue?.dead ?? 0, 'dead letter')),
    action: 'Review dead letters',
    path: toDeadLetters,
  },
  LeatMessagesKeepFailing: {
    problem: (seconds, _labels, _detail, queue) => withError(`Some messages have kept failing for ${span(seconds)}`, queue),
    action: 'Review failures',
    path: channelPath,
  },
  LeatFailuresForwarded: {
    problem: (n) => `${many(n, 'failed message')} forwarded`,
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

const paused: Wording = {
  problem: (seconds) => `Paused, and messages have waited for ${span(seconds)}`,
  action: 'Review the pause',
  path: channelPath,
}

/** A consumer would not help an error queue: what it acks can no longer be returned. */
const asErrorQueue = ({ messages, notForwarded = 0 }: Schemas['ErrorQueue']): Wording => ({
  problem: () =>
    `Error queue with ${many(messages - notForwarded, 'message')}${notForwarded > 0 ? ', beside ordinary ones' : ''}`,
  action: 'Review failures',
  path: messagesPath,
})

function wordingOf(alert: string, queue?: Schemas['Backlog'], errorQueue?: Schemas['ErrorQueue']): Wording {
  const unattended = alert === 'LeatNoConsumers' || (alert === 'LeatMessagesWait' && !queue?.paused && !queue?.consumers)
  if (errorQueue && unattended) {
    return asErrorQueue(errorQueue)
  }
  if (alert === 'LeatMessagesWait' && queue?.throttled) {
    return throttled
  }
  if (alert === 'LeatMessagesWait' && queue?.paused) {
    return paused
  }
  const usual = wordings[alert] ?? { problem: (_value, _labels, detail) => detail, action: 'Open', path: channelPath }
  if (queue?.paused && usual.path === channelPath) {
    return { ...usual, action: paused.action }
  }
  if (alert === 'LeatAttemptsFail' && queue?.forwardsDead && !queue.retrying) {
    return { ...usual, action: 'Review failures' } // a retry loop leaves nothing to retry
  }
  return usual
}

/** A finding with a virtual host is about its default exchange, which is no channel. */
const channelOf = ({ labels }: Schemas['Finding']) =>
  labels?.vhost ? undefined : (labels?.queue ?? labels?.stream ?? labels?.exchange)

const ofChannel = (finding: Schemas['Finding']) => channelOf(finding) !== undefined

export const ofOutbox = ({ labels }: Schemas['Finding']) => labels?.outbox !== undefined

/** Reports whether a finding is shown with its channel or outbox, instead of under its alert. */
export const hasRow = (finding: Schemas['Finding']) => ofChannel(finding) || ofOutbox(finding)

export interface Problem {
  channel: string
  /** Empty for an error queue that raises none. */
  alert: string
  text: string
  /** All findings of the channel, one in each line. */
  detail: string
  notice: boolean
  /** How long ago its newest finding has appeared. */
  firingSeconds: number
  action: string
  path: string
  /** The replication point, if its own expectedWait governs the alert. */
  laggingPoint?: string
  /** Whether the channel is a paused queue. */
  paused?: boolean
}

/** The age of a finding whose rule measures no time. It then comes after those that are known to be new. */
const unknownAge = 3600

export const errorQueuesOf = ({ errorQueues = [], expectedErrorQueues = [] }: Schemas['Overview']) => [
  ...errorQueues,
  ...expectedErrorQueues,
]

/** Returns why a queue is paused, or with point, one of a stream's replication points. */
export function pauseOf({ pauses = [] }: Schemas['Overview'], channel = '', point?: string): string | undefined {
  const [kind, name] = point === undefined ? ['queue', channel] : ['point', `${channel}/${point}`]
  return pauses.find((pause) => pause.kind === kind && pause.name === name)?.reason
}

/** Returns the first problem of each channel, which often explains its others. */
function firstProblems(alerts: Schemas['Alert'][], of: Schemas['Overview']): Map<string, Problem> {
  const queues = new Map(of.alertBacklogs?.map((b) => [b.queue, b]))
  const errorQueues = new Map(errorQueuesOf(of).map((e) => [e.queue, e]))
  const rank = ({ name }: Schemas['Alert']) => Object.keys(wordings).indexOf(name)
  const problems = new Map<string, Problem>()
  for (const { name, notice = false, findings } of alerts.toSorted((a, b) => rank(a) - rank(b))) {
    for (const finding of findings.filter(ofChannel)) {
      const { labels = {}, value = 0, detail, firingSeconds = unknownAge } = finding
      const channel = channelOf(finding) as string
      const first = problems.get(channel)
      if (first) {
        first.detail += `\n${detail}`
        first.firingSeconds = notice === first.notice ? Math.min(first.firingSeconds, firingSeconds) : first.firingSeconds
        continue
      }
      const queue = queues.get(channel)
      const { problem, action, path } = wordingOf(name, queue, errorQueues.get(channel))
      const text = problem(value, labels, detail, queue)
      const laggingPoint = ['LeatNoReaders', 'LeatStreamLag'].includes(name) ? labels.point : undefined
      problems.set(channel, {
        channel,
        alert: name,
        text,
        detail,
        notice,
        firingSeconds,
        action,
        path: path(channel, labels),
        laggingPoint,
        paused: queue?.paused,
      })
    }
  }
  return problems
}

function subjectOf(finding: Schemas['Finding']): string | undefined {
  const { stream, point } = finding.labels ?? {}
  return point === undefined ? channelOf(finding) : `${stream}/${point}`
}

/** Returns where an alert is expected: channels by name, and points as stream/point. */
export function expecting({ expected = [] }: Schemas['Overview'], ...alerts: string[]): Set<string | undefined> {
  return new Set(expected.filter(({ name }) => alerts.includes(name)).flatMap(({ findings }) => findings.map(subjectOf)))
}

export interface Problems {
  /** Alerts before notices, and new ones first, so that old ones do not hide them. */
  troubled: Problem[]
  /** Of the other channels, by name. */
  expected: Problem[]
}

export function problemsOf(of: Schemas['Overview']): Problems {
  const troubled = firstProblems(of.alerts, of)
  const expected = firstProblems(of.expected ?? [], of)
  const excused = expecting(of, 'LeatDeadLetters')
  // The alert about dead letters ends after ten minutes, but they still wait for somebody's decision.
  for (const { queue: channel, dead } of of.deadLetterBacklogs ?? []) {
    if (!troubled.has(channel) && !excused.has(channel)) {
      const text = many(dead, 'dead letter')
      const step = { action: 'Review dead letters', path: toDeadLetters(channel) }
      const firingSeconds = Number.MAX_SAFE_INTEGER
      troubled.set(channel, { channel, alert: 'LeatDeadLetters', text, detail: text, notice: true, firingSeconds, ...step })
    }
  }
  // So do the failures in an error queue.
  for (const errorQueue of errorQueuesOf(of)) {
    const channel = errorQueue.queue
    if (!troubled.has(channel) && !expected.has(channel)) {
      const { problem, action, path } = asErrorQueue(errorQueue)
      const text = problem(0, {}, '')
      const firingSeconds = Number.MAX_SAFE_INTEGER
      const rows = of.errorQueues?.includes(errorQueue) ? troubled : expected
      rows.set(channel, {
        channel,
        alert: '',
        text,
        detail: text,
        notice: true,
        firingSeconds,
        action,
        path: path(channel, {}),
      })
    }
  }
  return {
    troubled: [...troubled.values()].sort((a, b) => Number(a.notice) - Number(b.notice) || a.firingSeconds - b.firingSeconds),
    expected: [...expected.values()]
      .filter(({ channel }) => !troubled.has(channel))
      .sort((a, b) => a.channel.localeCompare(b.channel)),
  }
}
