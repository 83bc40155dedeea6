import type { UseQueryResult } from '@tanstack/preact-query'
import type { ComponentChildren, VNode } from 'preact'
import { useState } from 'preact/hooks'
import { useSearchParams } from 'wouter-preact'
import { call, type Input, type Refusal, type Schemas } from '../api'
import { count, many } from '../format'
import { useGet } from '../live'
import { someChannel, useRights } from '../rights'
import { ChannelInput, Command, Field, interruption } from '../ui/command'
import { Download } from '../ui/download'
import { ErrorQueues } from '../ui/forwarded'
import { useAwaited } from '../ui/outdated'
import { Note, Response, Section } from '../ui/page'
import { Beginning, Content } from '../ui/payload'
import { Table, useSelection } from '../ui/table'
import { Ago, ChannelLink, DeadKind, KeyName, MessageLink, UndoLink, Why } from '../ui/value'
import { useCircuits } from './circuits'
import { blockedBy, closeCircuit, closingOf, Expiries, totalOf } from './circuits_close'

/** Dead letters that match all of these. An empty text selects those without a key, a text or an error class. */
export type Chosen = { channel?: string } & Pick<Schemas['DeadLettersFilter'], 'reason' | 'detail' | 'errorClass' | 'routingKey'>

export const most = 100 // maximum number of groups shown

/** How many dead letters were counted. */
export function Total({ of }: { of: Schemas['DeadLetterGroups'] }) {
  return <>{of.complete ? many(of.messages, 'dead letter') : `more than ${count(of.messages)} dead letters`}</>
}

type DeadLetter = Schemas['StoredMessage']

const isSkipped = (letter: DeadLetter): boolean => letter.deadKind === 'skipped'

interface Selection {
  queue: string
  chosen: Chosen
  /** The input of the group query that counts the selected dead letters. */
  counted: Input<'/v1/dead-letters', 'get'>
}

/** The chosen dead letters of a queue, and the commands for some or all of them. */
export function Messages({ queue, chosen, counted }: Selection) {
  const may = useRights()
  const [query] = useSearchParams()
  const { channel: _, ...filter } = chosen
  const asOf = query.get('asOf') ?? undefined
  const page = useGet(
    '/v1/queues/{name}/dead-letters',
    {
      path: { name: queue },
      query: { ...filter, asOf, limit: 50, payloadLimit: 300, cursor: query.get('cursor') ?? undefined },
    },
    { every: asOf ? 0 : 10 },
  )
  const { selected, box, clear } = useSelection((letter: DeadLetter) => letter.messageId)
  const why = !chosen.reason || chosen.detail === undefined || chosen.detail.includes('*') // whether the listed messages can have different reasons
  const selects = !asOf && may('recover', queue)
  const selection = { queue, chosen, counted, picked: selected, done: clear }
  return (
    <Section
      title="Messages"
      actions={
        <>
          <Download
            name={`dead-letters-${queue}`}
            route="/v1/queues/{name}/dead-letters"
            input={{ path: { name: queue }, query: { ...filter, asOf } }}
          />
          <Recover {...selection} listsSkipped={page.data?.deadLetters.some(isSkipped)} />
          <Purge {...selection} />
        </>
      }
    >
      <Response of={page} paged>
        {({ deadLetters, errorQueues }) => (
          <Table
            stacked
            label="Dead letters"
            head={[
              ...(selects ? [box('Select all on this page', deadLetters)] : []),
              ...['Message', 'Routing key', 'Failed', '#Attempts', ...(why ? ['Reason'] : []), 'Payload'],
            ]}
            empty={
              <>
                There are none now. <ErrorQueues names={errorQueues} />
              </>
            }
          >
            {deadLetters.map((letter) => (
              <Row
                key={letter.messageId}
                of={letter}
                why={why}
                select={selects ? box(`Select message ${letter.messageId}`, [letter]) : undefined}
              />
            ))}
          </Table>
        )}
      </Response>
    </Section>
  )
}

function Row({ of, why, select }: { of: DeadLetter; why: boolean; select?: VNode }) {
  const [open, setOpen] = useState(false)
  const whole = useGet('/v1/messages/{id}', { path: { id: of.messageId } }, { enabled: open })
  return (
    <>
      <tr>
        {select && <td class="pick">{select}</td>}
        <td data-label="Message">
          <MessageLink id={of.messageId} />
        </td>
        <td data-label="Routing key">
          <KeyName of={of.routingKey} />
        </td>
        <td data-label="Failed">
          {of.diedAt && <Ago at={of.diedAt} />}
          <DeadKind of={of} />
        </td>
        <td data-label="Attempts" class="number">
          {of.attempts}
        </td>
        {why && (
          <td class="whole">
            <Why of={of} />
          </td>
        )}
        <td class="rest whole">
          <button type="button" class="fold" aria-expanded={open} onClick={() => setOpen(!open)}>
            <Beginning of={of} />
          </button>
        </td>
      </tr>
      {open && (
        <tr>
          <td class="whole" colSpan={why ? 7 : 6}>
            <Response of={whole}>{(message) => <Content of={message} />}</Response>
          </td>
        </tr>
      )}
    </>
  )
}

type Picked = Selection & { picked: DeadLetter[]; done: () => void; label?: string }

const asBefore = 'dead letters as before'

/** Sends dead letters back to their queue, or to another channel. */
export function Recover({ queue, chosen, counted, picked, done, label, listsSkipped }: Picked & { listsSkipped?: boolean }) {
  const may = useRights()
  const { data } = useGet('/v1/dead-letters', counted)
  const { stopped } = useStopped(queue, chosen, picked)
  const circuits = stopped.length === 1 ? 'the circuit of their routing key' : `the circuits of ${stopped.length} routing keys`
  // Selected messages can be redriven to another channel without closing their circuits.
  const closes = (to: string, close: boolean) => (to ? picked.length === 0 : close)
  return (
    <Command
      allowed={may('recover', queue)}
      label={label ?? (picked.length > 0 ? `Recover ${picked.length} selected` : 'Recover all')}
      title={`Recover dead letters of ${queue}`}
      disabled={data?.messages === 0}
      stoppable
      fields={{ to: '', close: true }}
      run={async ({ values: { to, close }, progress, signal, shown }) => {
        const toClose = closes(to, close)
        let expired = 0
        let recovered = 0 // messages recovered by closing circuits
        let more = 0
        try {
          for (const circuit of toClose ? stopped : []) {
            progress(`Closing ${circuits} …`)
            const closed = await closeCircuit(circuit, closingOf(!to, shown), signal)
            recovered += closed.messages
            expired += closed.expired ?? 0
          }
          const keys = new Set(toClose && !to ? stopped.map((circuit) => circuit.routingKey) : [])
          const left = picked.filter((letter) => isSkipped(letter) || !keys.has(letter.routingKey))
          const overtake = (picked.length > 0 && !close) || undefined
          const result =
            picked.length > 0 && left.length === 0
              ? undefined
              : await call(
                  'post',
                  '/v1/queues/{name}/dead-letters/recover',
                  { path: { name: queue }, body: { ...selectionOf(chosen, left, data), to: to || undefined, overtake } },
                  {
                    signal,
                    step: (soFar) => {
                      more = soFar.recovered
                      progress(<Progress done={more} all={left.length || data?.messages} />)
                    },
                  },
                )
          done()
          return resultOf(
            <>
              {many(recovered + more, 'dead letter')} recovered. See what becomes of them in <ChannelLink name={to || queue} />
            </>,
            result,
            expired,
          )
        } catch (fault) {
          throw interruption(fault as Refusal, signal, `${many(recovered + more, 'dead letter')} were recovered`, asBefore)
        }
      }}
    >
      {({ values: { to, close }, set, box }) => (
        <>
          <p>
            <HowMany picked={picked} counted={counted} />{' '}
            {to
              ? `will become new messages of ${to}.`
              : 'will be delivered again, before newer messages of the same routing key.'}
          </p>
          <AwaitStopped queue={queue} chosen={chosen} picked={picked} />
          {may('publish', someChannel) && (
            <Field name="Target channel" hint="Leave it empty to send them back to where they came from.">
              <ChannelInput value={to} placeholder={`back to ${queue}`} onInput={(to) => set({ to })} />
            </Field>
          )}
          {stopped.length > 0 && !to && (
            <label>
              <input type="checkbox" {...box('close')} /> Close {circuits}
              <br />
              <small>
                Then all {many(blockedBy(stopped), 'dead letter')} behind them are recovered, in order, whatever their reason.
                Otherwise{' '}
                {picked.length > 0
                  ? 'only the selected messages pass. Earlier ones may then be delivered after them.'
                  : 'they stay dead letters for now.'}
              </small>
            </label>
          )}
          {close && !to && <Expiries of={stopped} />}
          {!to && (picked.length > 0 ? picked.some(isSkipped) : listsSkipped || totalOf(stopped, 'skipped') > 0) && (
            <Note kind="warn">
              Skipped dead letters in this selection come back too. Their keys have gone on without them, so an old message may
              overwrite what a newer one has done.
            </Note>
          )}
          {stopped.length > 0 && to && closes(to, close) && (
            <Note kind="warn">This closes {circuits}. Newer messages will overtake the dead letters that you leave.</Note>
          )}
        </>
      )}
    </Command>
  )
}

/** Removes dead letters. */
export function Purge({ queue, chosen, counted, picked, done, label }: Picked) {
  const { stopped } = useStopped(queue, chosen, picked)
  const may = useRights()
  const { data } = useGet('/v1/dead-letters', counted)
  return (
    <Command
      allowed={may('recover', queue)}
      label={label ?? (picked.length > 0 ? `Purge ${picked.length} selected` : 'Purge all')}
      title={`Purge dead letters of ${queue}`}
      danger
      disabled={data?.messages === 0}
      stoppable
      run={async ({ progress, signal }) => {
        let purged = 0
        const step = (soFar: Schemas['PurgeDeadLettersResult']) => {
          purged = soFar.purged
          progress(<Progress done={purged} all={picked.length || data?.messages} />)
        }
        const body = selectionOf(chosen, picked, data)
        try {
          const result = await call(
            'post',
            '/v1/queues/{name}/dead-letters/purge',
            { path: { name: queue }, body },
            { signal, step },
          )
          done()
          return resultOf(
            <>
              {many(purged, 'dead letter')} purged. <UndoLink queue={queue} />
            </>,
            result,
          )
        } catch (fault) {
          throw interruption(fault as Refusal, signal, `${many(purged, 'dead letter')} were purged`, asBefore)
        }
      }}
    >
      <p>
        <HowMany picked={picked} counted={counted} /> will leave the queue. While the log keeps them, you can restore them as new
        messages, on the queue's tab Purged.
      </p>
      {stopped.length > 0 && (
        <Note kind="warn">
          The purge does not close the circuits of their routing keys. The remaining messages of these keys are delivered without
          them, after a successful probe or when you close the circuits.
        </Note>
      )}
    </Command>
  )
}

function Progress({ done, all }: { done: number; all?: number }) {
  return (
    <>
      <progress value={done} max={all} aria-label="Progress" /> {count(done)} {all && `of ${count(all)}`}
    </>
  )
}

/** Counts what a command will settle, and counts it again while its dialog is open. */
function HowMany({ picked, counted }: Pick<Picked, 'picked' | 'counted'>) {
  const groups = useGet('/v1/dead-letters', counted, { every: 5, enabled: picked.length === 0 })
  if (picked.length > 0) {
    return <strong>{many(picked.length, 'dead letter')}</strong>
  }
  return <Counted of={groups} />
}

function Counted({ of }: { of: UseQueryResult<Schemas['DeadLetterGroups'], Refusal> }) {
  useAwaited(of)
  return (
    <strong>
      {of.data ? <Total of={of.data} /> : 'All matching dead letters'}
      {of.data && !countedUntil(of.data) && ', and any that fail before you confirm,'}
    </strong>
  )
}

/** The circuits that hold back chosen dead letters. */
function useStopped(queue: string, chosen: Chosen, picked: DeadLetter[]) {
  const open = useCircuits(queue, chosen.routingKey)
  const circuits = open.data?.circuits ?? []
  const byKey = useGet(
    '/v1/dead-letters',
    { query: { ...chosen, by: 'routingKey', limit: 1000 } },
    { enabled: circuits.length > 0 && picked.length === 0 },
  )
  const keys = new Set(
    (picked.length > 0 ? picked.filter((letter) => !isSkipped(letter)) : (byKey.data?.groups ?? [])).map(
      (some) => some.routingKey,
    ),
  )
  return { stopped: circuits.filter((circuit) => keys.has(circuit.routingKey)), open, byKey }
}

/** Makes a dialog wait until it is known which circuits it will close. */
function AwaitStopped({ queue, chosen, picked }: Pick<Picked, 'queue' | 'chosen' | 'picked'>) {
  const { open, byKey } = useStopped(queue, chosen, picked)
  useAwaited(open)
  useAwaited(byKey)
  return null
}

/** The time just after the last dead letter that was counted. It is unknown unless all groups are listed. */
function countedUntil(groups?: Schemas['DeadLetterGroups']): string | undefined {
  const all = groups?.complete && groups.groups.length < most ? groups.groups : []
  const last = Math.max(0, ...all.map((group) => Date.parse(group.lastAt)))
  return last > 0 ? new Date(last + 1).toISOString() : undefined
}

/** A command's target: the selected messages, or else all that match. Given groups, only the messages they counted. */
function selectionOf({ channel: _, ...filter }: Chosen, picked: DeadLetter[], groups?: Schemas['DeadLetterGroups']) {
  if (picked.length > 0) {
    return { ids: picked.map((letter) => letter.messageId) }
  }
  const diedBefore = countedUntil(groups)
  const key = filter.routingKey === '' ? { routingKey: undefined, withoutKey: true } : {}
  return diedBefore || Object.keys(filter).length > 0 ? { filter: { ...filter, ...key, diedBefore } } : { all: true }
}

/** What a command did, and which messages stay. */
function resultOf(
  done: ComponentChildren,
  { circuitOpen = 0, queueFull = 0, kept = 0, remaining = 0, failed = [], warning }: Partial<Schemas['RecoverResult']> = {},
  expired = 0,
) {
  const others = remaining - circuitOpen - queueFull - kept
  return (
    <Note kind={remaining + failed.length + expired > 0 || warning ? 'warn' : 'good'}>
      <p>{done}</p>
      {warning && <p>{warning}</p>}
      {expired > 0 && <p>{many(expired, 'held message')} expired instead, at the end of the TTL.</p>}
      {circuitOpen > 0 && (
        <p>
          {many(circuitOpen, 'dead letter stays', 'dead letters stay')}, because the circuit of their routing key is not closed.
        </p>
      )}
      {queueFull > 0 && (
        <p>
          {many(queueFull, 'dead letter stays', 'dead letters stay')}, because a full queue would evict messages. Try again when
          consumers have made room.
        </p>
      )}
      {kept > 0 && (
        <p>
          {many(kept, 'dead letter stays', 'dead letters stay')}, because the queue that has forwarded them has kept them too.
          Recover them there.
        </p>
      )}
      {others > 0 && (
        <p>
          {many(others, 'dead letter stays', 'dead letters stay')}, because no link leads on from the target, or another
          transaction holds them. Try again.
        </p>
      )}
      {failed.length > 0 && (
        <Table label="Refused messages" head={['Message', 'Why it stays as it was']} empty="">
          {failed.map(({ id, detail }) => (
            <tr key={id}>
              <td>
                <MessageLink id={id} />
              </td>
              <td>{detail}</td>
            </tr>
          ))}
        </Table>
      )}
    </Note>
  )
}
