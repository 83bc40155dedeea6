import { Link, useSearchParams } from 'wouter-preact'
import { address, call, type Schemas } from '../api'
import { contains, moment } from '../format'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Command, withWarning } from '../ui/command'
import { Choice, Filter, Filters } from '../ui/filters'
import { Destination } from '../ui/forwarded'
import { Note, OwnChannelsOnly, Page, Response } from '../ui/page'
import { Pause } from '../ui/pause'
import { Content } from '../ui/payload'
import { differsIn } from '../ui/preview'
import { Table } from '../ui/table'
import { Ago, ChannelLink, MessageLink, Why } from '../ui/value'

type Schedule = Schemas['Schedule']
type Run = Schemas['ScheduleRun']

/** All schedules that the user may see. */
export default function SchedulesPage() {
  const [query] = useSearchParams()
  return (
    <Page title="Schedules" about="A schedule publishes a message whenever it is due.">
      <Filters>
        <Filter name="search" type="search" label="Part of the name" />
        <Choice name="paused" label="State" none="any" of={{ true: 'paused' }} />
      </Filters>
      <Schedules search={query.get('search') ?? ''} paused={query.get('paused') === 'true'} />
      <OwnChannelsOnly />
    </Page>
  )
}

/** The schedules of one channel or of all, with their last and next runs. */
export function Schedules({ channel, search = '', paused }: { channel?: string; search?: string; paused?: boolean }) {
  const schedules = useGet('/v1/schedules', { query: { lastRun: true } }, { every: 10 })
  const wanted = (one: Schedule): boolean =>
    (!channel || one.channel === channel) && contains(one.schedule, search) && (!paused || !!one.paused)
  return (
    <Response of={schedules}>
      {({ schedules }) => (
        <Table
          label="Schedules"
          head={['Name', 'When', 'Channel', 'Last run', 'Outcome', 'Next run', '']}
          empty={
            search || paused ? (
              'There is no such schedule.'
            ) : (
              <>
                {channel ? 'No schedule publishes here.' : 'There is no schedule.'} <code>leat schedule declare --help</code>{' '}
                shows how to add one.
              </>
            )
          }
        >
          {schedules.filter(wanted).map((one) => (
            <Row key={one.schedule} of={one} />
          ))}
        </Table>
      )}
    </Response>
  )
}

function Row({ of }: { of: Schedule }) {
  const may = useRights()
  const { schedule, cron, zone, channel, next, lastRun, failure, overlap, paused, skippedSince, skippedFor, heldMessageId } = of
  const ranAt = lastRun?.at ?? of.dueAt
  return (
    <tr>
      <td class="lead">
        <span class="name">{schedule}</span>
      </td>
      <td>
        <span class="name">{cron}</span> <small>{zone}</small>
        {overlap === 'skip' && <div class="quiet">skips overlapping runs</div>}
      </td>
      <td>
        <ChannelLink name={channel} />
      </td>
      <td>
        {ranAt ? <Ago at={ranAt} /> : may('read', channel) ? 'never' : 'not known'}
        {lastRun?.manual && <div class="quiet">by {lastRun.actor || 'hand'}</div>}
      </td>
      <td class="whole problems">
        {failure && <div class="state dead">Cannot publish: {failure}</div>}
        {paused && <div class="state delayed">Paused: {paused}</div>}
        {skippedSince && skippedFor && (
          <div>
            Runs skipped since {moment(skippedSince)}: message <MessageLink id={skippedFor} channel={channel} /> was unfinished
          </div>
        )}
        {heldMessageId && (
          <div>
            A <Link href={address('/dead-letters', { query: { by: 'circuits' } })}>circuit</Link> holds the unfinished run,
            message <MessageLink id={heldMessageId} channel={channel} />
          </div>
        )}
        {lastRun && <Outcome of={lastRun} />}
      </td>
      <td>{paused ? 'paused' : next[0] ? <Ago at={next[0]} /> : 'never'}</td>
      <td class="whole">
        <div class="actions">
          <RunNow of={of} />
          <PauseSchedule of={of} />
          <Delete of={of} />
        </div>
      </td>
    </tr>
  )
}

const outcomes: Record<Run['outcome'], [text: string, colour: string]> = {
  unroutable: ['unroutable: no link took it', 'dead'],
  dead: ['dead letter', 'dead'],
  expired: ['expired', 'dead'],
  discarded: ['discarded', 'dead'],
  removed: ['removed', 'gone'],
  retrying: ['failed, waits for a retry', 'flight'],
  unknown: ['not known', 'gone'],
  waiting: ['waits for a consumer', 'ready'],
  running: ['running', 'flight'],
  acked: ['acked', 'done'],
  streamed: ['in the stream', 'done'],
  routed: ['routed to channels that you may not read', 'gone'],
}

function Outcome({ of: { outcome, messageId, channel, error, forwarded } }: { of: Run }) {
  const [text, colour] = outcomes[outcome]
  const errorQueue = outcome === 'dead' && forwarded
  return (
    <>
      <div class={`state ${colour}`}>{errorQueue ? 'failed' : text}</div>
      {error && <Why of={{ detail: error }} />}
      <div class="quiet">
        message <MessageLink id={messageId} channel={channel} /> in {channel}
        {errorQueue && (
          <>
            , forwarded to <Destination of={errorQueue} />
          </>
        )}
      </div>
    </>
  )
}

function warningOf({ routedTo, deadLettered, deadLetteredIn }: Schemas['Published'], kind: string): string | undefined {
  if (kind === 'exchange' && routedTo.length === 0) {
    return 'No link took it, so it is in no queue.'
  }
  return deadLettered || deadLetteredIn ? 'It is held as a dead letter, behind an open circuit.' : undefined
}

function RunNow({ of }: { of: Schedule }) {
  const may = useRights()
  const { schedule, lastRun } = of
  return (
    <Command
      allowed={may('publish', of.channel)}
      label="Run now"
      title={`Run ${schedule} now`}
      preview={() => ({
        key: schedule,
        ask: async (signal) => {
          const current = await call('get', '/v1/schedules/{schedule}', { path: { schedule } }, { signal })
          const { kind } = await call('get', '/v1/channels/{name}', { path: { name: current.channel } }, { signal })
          return { ...current, kind }
        },
        outgrows: differsIn((s: Schedule & { kind: string }) => [s.channel, s.routingKey, s.headers, s.payload, s.payloadBase64]),
      })}
      once={() => true}
      run={async ({ shown: { channel, kind } }) => {
        const published = await call('post', '/v1/schedules/{schedule}/run', { path: { schedule } })
        const result = (
          <>
            Message <MessageLink id={published.messageId as number} channel={channel} /> is published to{' '}
            <ChannelLink name={channel} />.
          </>
        )
        return withWarning(result, warningOf(published, kind))
      }}
    >
      {({ preview }) => (
        <Response of={preview}>
          {(current) => (
            <>
              <p>
                This publishes the schedule's message to {current.channel} once.
                {current.paused
                  ? ' The schedule stays paused.'
                  : current.next[0] && ` The next run stays at ${moment(current.next[0])}.`}
              </p>
              {lastRun && ['waiting', 'running', 'retrying'].includes(lastRun.outcome) && (
                <Note kind="warn">The last run has not finished. This one comes in addition to it.</Note>
              )}
              {lastRun?.outcome === 'unroutable' && (
                <Note kind="warn">
                  The last run was unroutable. Check the links of <ChannelLink name={lastRun.channel} /> first.
                </Note>
              )}
              <Content of={current} />
            </>
          )}
        </Response>
      )}
    </Command>
  )
}

function PauseSchedule({ of: { schedule, channel, paused } }: { of: Schedule }) {
  const may = useRights()
  return (
    <Pause
      name={schedule}
      paused={paused}
      allowed={may('publish', channel)}
      get={async (signal) => (await call('get', '/v1/schedules/{schedule}', { path: { schedule } }, { signal })).paused}
      set={(paused) => call('patch', '/v1/schedules/{schedule}', { path: { schedule }, body: { paused } })}
      resumed={`${schedule} runs at its regular times again.`}
    >
      {paused
        ? 'The schedule continues at its next regular time. It does not catch up on the runs that it has missed.'
        : `The schedule publishes nothing until it is resumed, even if it is declared again. Its messages in ${channel} stay.`}
    </Pause>
  )
}

function Delete({ of: { schedule, channel } }: { of: Schedule }) {
  const may = useRights()
  return (
    <Command
      allowed={may('publish', channel)}
      label="Delete"
      title={`Delete the schedule ${schedule}`}
      danger
      run={async () => {
        await call('delete', '/v1/schedules/{schedule}', { path: { schedule } })
        return 'The schedule is deleted.'
      }}
    >
      <p>The schedule publishes no more messages to {channel}. Those that it has published stay.</p>
    </Command>
  )
}
