import { useEffect, useState } from 'preact/hooks'
import { Link } from 'wouter-preact'
import type { Schemas } from '../api'
import { brief, bytes, moment, span } from '../format'
import { timeOf, useFault, useGet, useOlderThan } from '../live'
import { useRights } from '../rights'
import { Chart, overTime } from '../ui/chart'
import { Page, Response, Section } from '../ui/page'
import { SpanChoice, useTime } from '../ui/past'
import { Facts } from '../ui/table'
import { Ago, Card, ChannelLink, Figure } from '../ui/value'
import { Verdict } from './overview_alerts'
import { Outboxes } from './overview_outboxes'
import { problemsOf } from './overview_problems'
import { Backlogs, Lags } from './overview_tables'
import { Expected } from './overview_trouble'

/** Fetches the overview with all findings of its alerts, because the newest may be the last, and all queues with dead letters. */
function useOverview(allExpected: boolean) {
  const [limit, setLimit] = useState(100)
  const overview = useGet('/v1/overview', { query: { limit } }, { every: 5 })
  const { alerts = [], expected = [], deadLetterBacklogs = [], failing = [] } = overview.data ?? {}
  const needed = Math.max(
    deadLetterBacklogs.length + 1,
    failing.length + 1,
    ...[...alerts, ...(allExpected ? expected : [])].map(({ count }) => count),
  )
  useEffect(() => {
    if (needed > limit) {
      setLimit(2 * needed)
    }
  }, [needed, limit])
  return { overview, limit }
}

/** The dashboard, which shows at a glance whether anything is stuck and what to do. */
export default function Overview() {
  const may = useRights()
  const [allExpected, setAllExpected] = useState(false)
  const { overview, limit } = useOverview(allExpected)
  const { troubled = [], expected = [] } = overview.data ? problemsOf(overview.data) : {}
  const limited = !may('read')
  const failed = useFault(overview) !== undefined
  const at = timeOf(overview)
  const old = useOlderThan(at, 15) && !overview.isPlaceholderData
  const examination = useGet('/v1/doctor', {}, { every: 60, enabled: !limited })
  return (
    <Page title="Overview" about={limited && 'These are the channels on which you have a permission.'}>
      <Response of={overview}>
        {(overview) => (
          <>
            <Verdict
              of={overview}
              troubled={troubled}
              failed={failed}
              asOf={old ? at : undefined}
              examination={limited ? undefined : examination}
            />
            <Numbers of={overview} />
            {!limited && <Throughput />}
            <Expected of={overview} problems={expected} all={allExpected} onAll={setAllExpected} />
            <Backlogs of={overview} listed={[...troubled, ...expected]} limit={limit} />
            <Lags of={overview} limit={limit} />
            <Outboxes of={overview} />
          </>
        )}
      </Response>
      {!limited && <System />}
    </Page>
  )
}

function Numbers({ of: { ready, delayed, retrying, inFlight, dead, backlogs } }: { of: Schemas['Overview'] }) {
  const may = useRights()
  const oldest = backlogs.find((backlog) => backlog.oldestMessageId)
  const wait = oldest ? span(oldest.waitSeconds) : '–'
  return (
    <div class="cards">
      <Card name="Ready" value={<Figure of={ready} />} about={delayed > retrying && `and ${brief(delayed - retrying)} delayed`} />
      <Card name="Retrying" value={<Figure of={retrying} />} about="after a failed attempt" />
      <Card name="In flight" value={<Figure of={inFlight} />} about="not acked yet" />
      <Card
        name="Oldest waiting message"
        value={oldest && may('read', oldest.queue) ? <Link href={`/messages/${oldest.oldestMessageId}`}>{wait}</Link> : wait}
        about={oldest && <ChannelLink name={oldest.queue} />}
      />
      <Card
        name="Dead letters"
        value={<Figure of={dead} />}
        about={dead > 0 && <Link href="/dead-letters">See why they failed</Link>}
      />
    </div>
  )
}

function Throughput() {
  const { text, seconds, step } = useTime()
  // One hour is the broker's default. Longer ranges are aligned to the step, so that consoles share a cached response.
  const from = seconds > 3600 ? new Date((Math.ceil(Date.now() / 1000 / step) * step - seconds) * 1000).toISOString() : undefined
  const stats = useGet('/v1/stats', { query: { total: true, from, step: `${step / 60}m` } }, { every: 15 })
  return (
    <Section title="Messages per minute" actions={<SpanChoice />}>
      <Response of={stats}>
        {(stats) => {
          const [first] = stats.statistics
          const size = first ? (Date.parse(first.to) - Date.parse(first.from)) / 1000 : step // take the interval from the data, which may still be for the previous time range
          const { times, values } = overTime(stats, size)
          const rate = (pick: (s: Schemas['Statistics']) => number) =>
            values((s) => (pick(s) * 60_000) / (Date.parse(s.to) - Date.parse(s.from)))
          return (
            <Chart
              label={`Messages per minute, ${text}`}
              times={times}
              series={[
                { name: 'published', colour: 'text', values: rate((s) => s.published) },
                { name: 'copied', colour: 'delayed', values: rate((s) => s.copied) },
                { name: 'acked', colour: 'done', values: rate((s) => s.acked) },
                { name: 'failed attempts', colour: 'flight', sparse: true, values: rate((s) => s.failed ?? 0) },
                { name: 'expired', colour: 'gone', sparse: true, values: rate((s) => s.expired) },
                { name: 'dead-lettered', colour: 'dead', sparse: true, values: rate((s) => s.deadLettered) },
              ]}
            />
          )
        }}
      </Response>
    </Section>
  )
}

function System() {
  const status = useGet('/v1/status', {}, { every: 15 })
  return (
    <Section title="System">
      <Response of={status}>{(status) => <Status of={status} />}</Response>
    </Section>
  )
}

function Status({ of: { disk, brokers, database, projections, tail, version } }: { of: Schemas['Status'] }) {
  const slowest = projections.reduce((lag, p) => Math.max(lag, p.lagSeconds), 0)
  return (
    <Facts
      of={{
        'Event log': bytes(disk.logBytes) + (disk.logBytesPerDay > 0 ? `, grows by ${bytes(disk.logBytesPerDay)} a day` : ''),
        'Free space': disk.totalBytes > 0 ? `${bytes(disk.freeBytes)} of ${bytes(disk.totalBytes)}` : 'not known',
        'Disk full': disk.fullAt && moment(disk.fullAt),
        'Projection lag': span(slowest),
        'WAL tail lag': tail.mode === 'wal' ? bytes(tail.lagBytes) : 'up to a second',
        Brokers: brokers.map((b) => (
          <div key={b.id}>
            <code>{b.id}</code>, started <Ago at={b.since} />
          </div>
        )),
        Leat: version,
        PostgreSQL: `${database.serverVersion.split(' ')[0]}, database ${database.name}`,
      }}
    />
  )
}
