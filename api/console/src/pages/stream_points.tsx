import { Link, useSearchParams } from 'wouter-preact'
import { address, call, type Output, type Schemas } from '../api'
import { count, many, moment, span } from '../format'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Command, Field, withWarning } from '../ui/command'
import type { Form } from '../ui/form'
import { describeMatch } from '../ui/match'
import { Note, Response, Section } from '../ui/page'
import { Pause } from '../ui/pause'
import { Content } from '../ui/payload'
import { Place, Trimmed } from '../ui/place'
import { differsIn, type Preview, type Previewed } from '../ui/preview'
import { Table } from '../ui/table'
import { Taken } from '../ui/taken'
import { Ago, ChannelLink, channelPath, MessageLink } from '../ui/value'
import { disconnected, NextMessages, Reset, stillPaused } from './point_reset'
import { PointWait } from './point_wait'

type Point = Schemas['Point']

/** The replication points of a stream, and one of them in detail. */
export default function StreamPoints({ channel }: { channel: Schemas['Channel'] }) {
  const points = useGet('/v1/streams/{name}/points', { path: { name: channel.name } }, { every: 5 })
  const [query] = useSearchParams()
  return (
    <Response of={points}>
      {({ points }) => {
        const chosen = points.find((p) => p.point === query.get('point'))
        return (
          <>
            <Section title="Replication points" actions={<Create stream={channel.name} />}>
              <Table
                label={`Replication points of ${channel.name}`}
                head={['Name', '#Next offset', '#Lag', '#Oldest unread', '#Readers', 'State']}
                empty="A replication point stores the offset of a consumer in this stream. Create one here, or let a consumer subscribe with a point."
              >
                {points.map((p) => (
                  <tr key={p.point}>
                    <td class="lead">
                      <Link
                        href={address(channelPath(channel.name), { query: { tab: 'points', point: p.point } })}
                        class="name"
                        aria-current={p === chosen}
                      >
                        {p.point}
                      </Link>
                    </td>
                    <td class="number">{count(p.next)}</td>
                    <td class="number">
                      {count(p.lag)}
                      {p.lost ? ` (${count(p.lost)} lost to retention)` : ''}
                    </td>
                    <td class="number">{p.lag > 0 && span(p.lagSeconds)}</td>
                    <td class="number">{p.members.length}</td>
                    <td>{stateOf(p)}</td>
                  </tr>
                ))}
              </Table>
            </Section>
            {chosen && <Detail key={chosen.point} point={chosen} />}
          </>
        )
      }}
    </Response>
  )
}

const loadOf =
  ({ stream: name, point }: Point) =>
  (signal: AbortSignal) =>
    call('get', '/v1/streams/{name}/points/{point}', { path: { name, point } }, { signal })

const haltOf = (point: Point) => (point.stoppedAt ? 'stopped' : 'paused')

function stateOf(point: Point): string {
  const retry = point.retrying?.[0]
  const halt = point.paused ? `${haltOf(point)}: ${point.paused}` : retry && `retrying offset ${count(retry.offset)}`
  return [point.heldKeys && `holds ${many(point.heldKeys, 'key')}`, halt].filter(Boolean).join('; ')
}

function Retry({ of: retry, point }: { of: Schemas['PointRetry']; point: Point }) {
  return (
    <Note kind="warn">
      The point is retrying offset {count(retry.offset)}
      {retry.messageId && (
        <>
          , message <MessageLink id={retry.messageId} channel={point.stream} />
        </>
      )}
      {retry.retryAt && `. The next try is due at ${moment(retry.retryAt)}`}. Attempt {retry.attempts} of {point.maxAttempts}{' '}
      failed{retry.reason ? `: ${retry.reason}` : '.'}
    </Note>
  )
}

/** The message that holds up a point. */
function Poison({ of: { offset, messageId: id }, stream }: { of: Schemas['PoisonMessage']; stream: string }) {
  const readable = useRights()('read', stream)
  const message = useGet('/v1/messages/{id}', { path: { id: id ?? 0 } }, { enabled: readable && id !== undefined })
  if (id === undefined) {
    return <p>The stream no longer has the message at offset {count(offset)}.</p>
  }
  return (
    <>
      <p>
        Offset {count(offset)} is message <MessageLink id={id} channel={stream} />.
      </p>
      {readable && <Response of={message}>{(message) => <Content of={message} />}</Response>}
    </>
  )
}

function Detail({ point }: { point: Point }) {
  const may = useRights()
  const path = { name: point.stream, point: point.point }
  const { partitions = [] } = point
  return (
    <Section
      title={point.point}
      actions={
        <>
          <Pause
            allowed={may('consume', point.stream)}
            name={point.point}
            paused={point.paused}
            get={async (signal) => (await loadOf(point)(signal)).paused}
            set={(paused) => call('patch', '/v1/streams/{name}/points/{point}', { path, body: { paused } })}
          >
            {point.stoppedAt
              ? `The readers get offset ${count(point.stoppedAt.offset)} again. If it still fails, the point stops again.`
              : point.paused
                ? `The readers continue at offset ${count(point.next)}, with ${many(point.lag, 'message')} to read.`
                : 'The readers stay connected and can commit, but get no messages until somebody resumes the point.'}
          </Pause>
          <Skip point={point} />
          <Reset point={point} />
          <Scale point={point} />
          <PointWait label="Expected wait" stream={point.stream} point={point.point} />
          <Command
            allowed={may('consume', point.stream)}
            label="Delete"
            title={`Delete ${point.point}`}
            danger
            run={async () => {
              await call('delete', '/v1/streams/{name}/points/{point}', { path })
              return 'The point is deleted.'
            }}
          >
            <p>
              The place at offset {count(point.next)} is forgotten. {disconnected(point)} The messages stay in the stream. A
              reader that is started with this name later creates a new point, by default at the earliest message.
            </p>
          </Command>
        </>
      }
    >
      {point.paused && (
        <Note kind="warn">
          The point is {haltOf(point)}, and its readers get no messages: {point.paused}
        </Note>
      )}
      {point.stoppedAt && <Poison of={point.stoppedAt} stream={point.stream} />}
      {point.retrying?.map((retry) => (
        <Retry key={retry.partition} of={retry} point={point} />
      ))}
      {point.heldKeys && point.parkIn && (
        <Note kind="warn">
          The point holds {many(point.heldKeys, 'key')}, whose messages wait in <ChannelLink name={point.parkIn} /> until a
          consumer has applied them. Other keys go on.
        </Note>
      )}
      {point.expectedWait && <p>Messages may wait for {point.expectedWait} before an alert fires.</p>}
      {point.match && <p>The readers get only messages {describeMatch(point.match)}.</p>}
      {point.singleActive && partitions.length === 0 && <p>One reader is active. Any others wait, and are not listed.</p>}
      <Table label="Readers" head={['Client', 'Reader', 'Broker', '#Partitions']} empty="Nobody reads with this point now.">
        {point.members.map((m) => (
          <tr key={m.member}>
            <td class="name">{m.client}</td>
            <td class="name">{m.member}</td>
            <td class="id">{m.broker}</td>
            <td class="number">{partitions.filter((p) => p.member === m.member).length || 'all'}</td>
          </tr>
        ))}
      </Table>
      {partitions.length > 0 && (
        <Table label="Partitions" head={['Partition', '#Next offset', 'Last commit', 'Reader']} empty="">
          {partitions.map((p) => (
            <tr key={p.partition}>
              <td>{p.partition}</td>
              <td class="number">{count(p.next)}</td>
              <td>
                <Ago at={p.committedAt} />
              </td>
              <td class="name">
                {point.members.find((m) => m.member === p.member)?.client} {p.member ?? <span class="quiet">nobody</span>}
              </td>
            </tr>
          ))}
        </Table>
      )}
    </Section>
  )
}

/** Skips the message at which a point has stopped, or the first one that it is retrying. */
function Skip({ point }: { point: Point }) {
  const may = useRights()
  const failed = point.stoppedAt ?? point.retrying?.[0]
  const offset = failed?.offset as number
  return (
    <Command
      allowed={may('consume', point.stream)}
      label="Skip"
      title={`Skip offset ${offset}`}
      over={failed === undefined}
      fields={{ reason: '' }}
      run={async ({ values: { reason } }) => {
        const path = { name: point.stream, point: point.point }
        const { paused } = await call('post', '/v1/streams/{name}/points/{point}/skip', { path, body: { offset, reason } })
        return paused
          ? withWarning(`Offset ${offset} is skipped.`, stillPaused)
          : `Offset ${offset} is skipped, and ${point.point} delivers messages again.`
      }}
    >
      {({ field }) => (
        <>
          {failed && <Poison of={failed} stream={point.stream} />}
          <p>The readers go on without this message, so their read model will lack it. The log keeps the decision.</p>
          <Field name="Reason">
            <input maxLength={1000} {...field('reason')} />
          </Field>
        </>
      )}
    </Command>
  )
}

/** Changes how readers share a point. */
function Scale({ point }: { point: Point }) {
  const may = useRights()
  return (
    <Command
      allowed={may('consume', point.stream)}
      label="Scale"
      title={`Scale ${point.point}`}
      load={loadOf(point)}
      fields={(current) => ({ partitions: String(partitionsOf(current)), singleActive: !!current.singleActive })}
      edits
      run={async ({ changes: { partitions, singleActive } }) => {
        const path = { name: point.stream, point: point.point }
        const body = { partitions: partitions === undefined ? undefined : Number(partitions), singleActive }
        const scaled = await call('patch', '/v1/streams/{name}/points/{point}', { path, body })
        return `The point has ${many(partitionsOf(scaled), 'partition')} now.`
      }}
    >
      {({ current, field, box }) => {
        const now = partitionsOf(current)
        return (
          <>
            <Field
              name="Partitions"
              hint={`A multiple of ${now}. Only each key keeps its order, and the number cannot go down again.`}
            >
              <input type="number" min={now} max="64" step={now} required {...field('partitions')} />
            </Field>
            <SingleActive box={box} />
            <p>The readers connect again, and continue where they were.</p>
          </>
        )
      }}
    </Command>
  )
}

const partitionsOf = (point: Point) => point.partitions?.length ?? 1

function SingleActive({ box }: Pick<Form<{ singleActive: boolean }>, 'box'>) {
  return (
    <label>
      <input type="checkbox" {...box('singleActive')} /> Single-active: further readers wait until the active one leaves
    </label>
  )
}

function Create({ stream }: { stream: string }) {
  const may = useRights()
  return (
    <Command
      allowed={may('consume', stream)}
      label="Create"
      title="Create a replication point"
      fields={{ point: '', from: 'earliest', partitions: '1', singleActive: false }}
      preview={({ values: { point, from } }) => (from ? beginningOf(stream, point, from) : undefined)}
      run={async ({ values: { point, partitions, singleActive }, shown }) => {
        const made = await call('put', '/v1/streams/{name}/points/{point}', {
          path: { name: stream, point },
          body: { from: shown.from, partitions: Number(partitions), singleActive },
        })
        return withWarning(`The point ${made.point} is at offset ${count(made.next)}.`, made.warning)
      }}
    >
      {({ values: { from }, preview, set, field, box }) => (
        <>
          <Field name="Name">
            <input required maxLength={255} {...field('point')} />
          </Field>
          <Field
            name="Partitions"
            hint="With more than one, the members of a group share the stream by routing key. You can multiply the number later."
          >
            <input type="number" min="1" max="64" required {...field('partitions')} />
          </Field>
          <SingleActive box={box} />
          <Place name="Begin at" value={from} onChange={(from) => set({ from })} />
          {from && <FirstMessages stream={stream} of={preview} />}
        </>
      )}
    </Command>
  )
}

/** The first messages of a new point, and where it begins. */
type Beginning = Output<'/v1/streams/{name}/messages', 'get'> & { from: string; exists: boolean }

function beginningOf(name: string, point: string, chosen: string): Preview<Beginning> {
  return {
    key: [point, chosen],
    ask: async (signal, earlier) => {
      const from = earlier?.from ?? chosen
      const [page, { points }] = await Promise.all([
        call('get', '/v1/streams/{name}/messages', { path: { name }, query: { from, limit: 5 } }, { signal }),
        call('get', '/v1/streams/{name}/points', { path: { name } }, { signal }),
      ])
      return { ...page, from: from === 'latest' ? String(page.next) : from, exists: points.some((p) => p.point === point) }
    },
    outgrows: differsIn(({ exists }: Beginning) => exists),
  }
}

function FirstMessages({ stream, of: preview }: { stream: string; of: Previewed<Beginning> }) {
  const channel = useGet('/v1/channels/{name}', { path: { name: stream } })
  return (
    <Response of={preview}>
      {({ exists, from, messages, next, end }) =>
        exists ? (
          <Taken>There is a point with this name.</Taken>
        ) : (
          <>
            <Trimmed stream={channel.data?.stream} from={from} />
            <NextMessages of={messages} empty="The stream has no message from there on yet." />
            {next < end && <p class="quiet">and {many(end - next, 'more message')}</p>}
          </>
        )
      }
    </Response>
  )
}
