import { call, type Refusal, type Schemas } from '../api'
import { count, many, moment } from '../format'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Command, withWarning } from '../ui/command'
import { Copy } from '../ui/copy'
import { Note, Response } from '../ui/page'
import { Beginning } from '../ui/payload'
import { Place, Trimmed } from '../ui/place'
import type { Preview, Previewed } from '../ui/preview'
import { Table } from '../ui/table'

type Point = Schemas['Point']

export const stillPaused = 'The point is still paused, and delivers nothing until you resume it.'

export const disconnected = (point: Point) =>
  point.members.length > 0 ? `${many(point.members.length, 'reader is', 'readers are')} disconnected.` : ''

/** Whether retention has overtaken some partitions of a group, which can then be moved without the others. */
const canKeepAhead = (point: Point, from: string) => from === 'earliest' && !!point.lost && !!point.partitions

const startOf = (point: Point, { from, keepAhead }: { from: string; keepAhead: boolean }): Schemas['PointStart'] =>
  keepAhead && canKeepAhead(point, from) ? { from, keepAhead } : { from, epoch: point.epoch }

/** A plan, and the request that carries it out. */
type Planned = Schemas['ResetPlan'] & { body: Schemas['PointStart'] }

/** The end of the stream and the readers move on. So a reset goes to the offset that was shown, and back only if that was shown. */
function planOf(point: Point, to: Schemas['PointStart']): Preview<Planned> {
  const path = { name: point.stream, point: point.point }
  const furthest = Math.max(point.next, ...(point.partitions ?? []).map(({ next }) => next))
  return {
    key: to,
    ask: async (signal, earlier) => {
      const plan = (body: Schemas['PointStart']) =>
        call('post', '/v1/streams/{name}/points/{point}/reset/plan', { path, body }, { signal })
      try {
        if (earlier) {
          return { ...(await plan(earlier.body)), body: earlier.body }
        }
      } catch (fault) {
        if ((fault as Refusal).code !== 'point_moved') {
          throw fault
        }
      }
      // This is the first plan, or some partitions have passed the offset of the earlier one.
      const first = await plan(to)
      const forwardOnly = to.from === 'latest' || (first.again === 0 && first.next >= furthest)
      return { ...first, body: to.from === 'earliest' ? to : { ...to, from: String(first.next), forwardOnly } }
    },
    outgrows: (now, shown) => now.missed > shown.missed || (now.again > 0 && shown.again === 0),
    moves: 'Running readers change the counts until you confirm, unless you pause the point.',
  }
}

export function Reset({ point }: { point: Point }) {
  const may = useRights()
  const path = { name: point.stream, point: point.point }
  return (
    <Command
      allowed={may('consume', point.stream)}
      label="Reset"
      title={`Move ${point.point}`}
      load={(signal) => call('get', '/v1/streams/{name}/points/{point}', { path }, { signal })}
      fields={{ from: 'earliest', keepAhead: true }}
      preview={({ current, values }) => (values.from ? planOf(current, startOf(current, values)) : undefined)}
      once={({ shown }) => !shown.body.forwardOnly}
      run={async ({ shown: { body } }) => {
        const moved = await call('post', '/v1/streams/{name}/points/{point}/reset', { path, body })
        const result = `The point is at offset ${count(moved.next)} now. ${many(moved.lag, 'message waits', 'messages wait')} for its readers.`
        return withWarning(result, [moved.warning, moved.paused && stillPaused].filter(Boolean).join(' '))
      }}
    >
      {({ current, values, preview, set, box }) => (
        <>
          <Place name="To" value={values.from} onChange={(from) => set({ from })} />
          {canKeepAhead(current, values.from) && (
            <label>
              <input type="checkbox" {...box('keepAhead')} /> Move only the partitions that retention has overtaken
            </label>
          )}
          {values.from && <Plan of={preview} point={current} from={values.from} />}
        </>
      )}
    </Command>
  )
}

/** Says what the readers would get again or miss, and which messages come next. */
function Plan({ of: plan, point, from }: { of: Previewed<Planned>; point: Point; from: string }) {
  const stream = useGet('/v1/channels/{name}', { path: { name: point.stream } }).data?.stream
  return (
    <Response of={plan}>
      {({ next, again, missed, exact, messages, body }) => (
        <>
          <Trimmed stream={stream} from={from} />
          {!!point.lost && (
            <p>The reset lets the readers go on, without the {many(point.lost, 'message')} that they have lost.</p>
          )}
          {again > 0 && <p>{`The readers get ${exact ? '' : 'up to '}${many(again, 'message')} again.`}</p>}
          {missed > 0 && <p>{`The readers miss ${exact ? '' : 'up to '}${many(missed, 'message')}.`}</p>}
          {again + missed === 0 && !point.lost && <p>The readers get no message again, and miss none.</p>}
          {again > 0 && <Rewind of={point} />}
          {body.forwardOnly && (
            <p>The point goes to offset {count(Number(body.from))}, unless its readers have passed that by then.</p>
          )}
          <NextMessages of={messages} empty={`No message for the readers closely follows offset ${count(next)}.`} />
          {!body.keepAhead && <p>{disconnected(point)}</p>}
        </>
      )}
    </Response>
  )
}

export function NextMessages({ of: messages, empty }: { of: Schemas['StreamMessage'][]; empty: string }) {
  return (
    <Table label="Next messages" head={['#Offset', 'Published', 'Payload']} empty={empty}>
      {messages.map((m) => (
        <tr key={m.offset}>
          <td class="number">{m.offset}</td>
          <td class="number">{moment(m.publishedAt)}</td>
          <td class="rest">
            <Beginning of={m} />
          </td>
        </tr>
      ))}
    </Table>
  )
}

const sqlText = (text: string): string => `'${text.replaceAll("'", "''")}'`

/** Says what else it takes to rewind a read model. */
function Rewind({ of: { stream, point } }: { of: Point }) {
  const statement = `delete from leat_offsets where stream = ${sqlText(stream)} and point = ${sqlText(point)}`
  return (
    <Note kind="warn">
      <p>
        A reset alone does not rewind a projector. It keeps its own offsets, and ends with an error if the point is reset behind
        them.
      </p>
      <p>
        To rebuild the read model, stop the projector, empty its tables, and delete its offsets in its own database. Then reset
        the point to the beginning.
      </p>
      <code>{statement}</code> <Copy text={statement} />
    </Note>
  )
}
