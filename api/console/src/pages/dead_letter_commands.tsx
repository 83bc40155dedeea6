import type { ComponentChildren } from 'preact'
import { call, type Refusal, type Schemas } from '../api'
import { many } from '../format'
import { someChannel, useRights } from '../rights'
import { ChannelInput, Command, Field, interruption } from '../ui/command'
import type { Form } from '../ui/form'
import { Note, Response } from '../ui/page'
import { useDryRun } from '../ui/preview'
import { Progress, Total, totalOf } from '../ui/progress'
import { Table } from '../ui/table'
import { ChannelLink, MessageLink, UndoLink } from '../ui/value'
import { Expiries, staysOpen } from './circuits_close'

/** Dead letters that match all of these. An empty text selects those without a key, a text or an error class. */
export type Chosen = { channel?: string } & Pick<Schemas['DeadLettersFilter'], 'reason' | 'detail' | 'errorClass' | 'routingKey'>

interface Selection {
  queue: string
  /** Applies unless there are ids. */
  chosen?: Chosen
  ids: number[]
}

interface Props extends Selection {
  label?: string
  disabled?: boolean
  done?: () => void
}

const asBefore = 'dead letters as before'
const recounts = 5 // seconds between the counts of an open dialog

/** Selects by the ids, or else all that match. Given a confirmed dialog, it selects only those that the dialog has counted. */
function selectionOf({ chosen: { channel: _, ...filter } = {}, ids }: Selection, shown?: FormData) {
  if (ids.length > 0) {
    return { ids }
  }
  const diedBefore = shown?.get('countedAt')?.toString()
  const key = filter.routingKey === '' ? { routingKey: undefined, withoutKey: true } : {}
  return diedBefore || Object.keys(filter).length > 0 ? { filter: { ...filter, ...key, diedBefore } } : { all: true }
}

function Counted({ messages, at }: { messages: number; at?: string }) {
  return (
    <>
      <strong>{many(messages, 'dead letter')}</strong>
      <input type="hidden" name="countedAt" value={at} />
    </>
  )
}

const recovering = { to: '', closeCircuits: true, renewTtl: false, letExpire: false, overtake: false }

function recoveryOf(selection: Selection, { to, overtake, ...closing }: typeof recovering, shown?: FormData) {
  const options = closing.closeCircuits ? closing : { overtake }
  return { path: { name: selection.queue }, body: { ...selectionOf(selection, shown), to: to || undefined, ...options } }
}

/** Sends dead letters back to their queue, or to another channel. */
export function Recover({ label, disabled, done, ...selection }: Props) {
  const may = useRights()
  const { queue, ids } = selection
  return (
    <Command
      allowed={may('recover', queue)}
      label={label ?? (ids.length > 0 ? `Recover ${ids.length} selected` : 'Recover all')}
      title={`Recover dead letters of ${queue}`}
      disabled={disabled}
      stoppable
      fields={recovering}
      run={async ({ values, progress, signal, shown }) => {
        let recovered = 0
        const step = (soFar: Schemas['RecoverResult']) => {
          recovered = soFar.recovered
          progress(<Progress done={recovered} all={totalOf(shown)} />)
        }
        try {
          const request = recoveryOf(selection, values, shown)
          const result = await call('post', '/v1/queues/{name}/dead-letters/recover', request, { signal, step })
          done?.()
          const { closed, byClosing } = result
          return resultOf(
            <>
              {many(recovered, 'dead letter')} recovered. {!!closed && `${many(closed, 'circuit')} closed. `}
              {values.to && !!byClosing && `${many(byClosing, 'of the messages is', 'of the messages are')} back in ${queue}. `}
              See what becomes of them in <ChannelLink name={values.to || queue} />
            </>,
            result,
          )
        } catch (fault) {
          throw interruption(fault as Refusal, signal, `${many(recovered, 'dead letter')} were recovered`, asBefore)
        }
      }}
    >
      {(form) => (
        <>
          {may('publish', someChannel) && (
            <Field name="Target channel" hint="Leave it empty to send them back to where they came from.">
              <ChannelInput value={form.values.to} placeholder={`back to ${queue}`} onInput={(to) => form.set({ to })} />
            </Field>
          )}
          <Recovery of={selection} form={form} />
        </>
      )}
    </Command>
  )
}

/** Says what a recovery would do, and asks what becomes of the circuits that it meets. */
function Recovery({ of: selection, form: { values, box } }: { of: Selection; form: Form<typeof recovering> }) {
  const { to, closeCircuits } = values
  const plan = useDryRun('/v1/queues/{name}/dead-letters/recover', recoveryOf(selection, values), recounts)
  return (
    <Response of={plan}>
      {({ recovered, circuitOpen, byClosing = 0, expired, wouldExpire, preview }) => (
        <>
          <Total of={recovered} />
          <p>
            <Counted messages={to ? recovered - byClosing : recovered} at={preview?.countedAt} />{' '}
            {to
              ? `will become new messages of ${to}.`
              : 'will be delivered again, before newer messages of the same routing key.'}
            {circuitOpen > 0 && ` ${many(circuitOpen, 'other stays behind its circuit', 'others stay behind their circuits')}.`}
          </p>
          {!!preview?.circuits && (
            <label>
              <input type="checkbox" {...box('closeCircuits')} /> Close the {many(preview.circuits, 'circuit')} of their routing
              keys
              <br />
              {closeCircuits && byClosing > 0 && (
                <small>
                  Then all {many(byClosing, to ? 'other dead letter' : 'dead letter')} behind them return to {selection.queue}, in
                  order, whatever their reason.
                </small>
              )}
            </label>
          )}
          {closeCircuits && (
            <Expiries
              expired={expired}
              next={preview?.nextExpiryAt}
              wouldExpire={wouldExpire}
              renew={box('renewTtl')}
              letExpire={box('letExpire')}
            />
          )}
          {!closeCircuits && !to && selection.ids.length > 0 && (
            <label>
              <input type="checkbox" {...box('overtake')} /> Let them overtake earlier dead letters of their keys
              <br />
              <small>Otherwise the broker refuses a recovery that would break that order.</small>
            </label>
          )}
          {!to && !!preview?.skipped && (
            <Note kind="warn">
              This includes {many(preview.skipped, 'skipped dead letter')}. Their keys have gone on without them, so an old
              message may overwrite what a newer one has done.
            </Note>
          )}
        </>
      )}
    </Response>
  )
}

/** Removes dead letters. */
export function Purge({ label, disabled, done, ...selection }: Props) {
  const may = useRights()
  const { queue, ids } = selection
  return (
    <Command
      allowed={may('recover', queue)}
      label={label ?? (ids.length > 0 ? `Purge ${ids.length} selected` : 'Purge all')}
      title={`Purge dead letters of ${queue}`}
      danger
      disabled={disabled}
      stoppable
      run={async ({ progress, signal, shown }) => {
        let purged = 0
        const step = (soFar: Schemas['PurgeDeadLettersResult']) => {
          purged = soFar.purged
          progress(<Progress done={purged} all={totalOf(shown)} />)
        }
        try {
          const request = { path: { name: queue }, body: selectionOf(selection, shown) }
          const result = await call('post', '/v1/queues/{name}/dead-letters/purge', request, { signal, step })
          done?.()
          return resultOf(
            <>
              {many(purged, 'dead letter')} purged. <UndoLink queue={queue} messages={purged} />
            </>,
            result,
          )
        } catch (fault) {
          throw interruption(fault as Refusal, signal, `${many(purged, 'dead letter')} were purged`, asBefore)
        }
      }}
    >
      <Purging of={selection} />
    </Command>
  )
}

function Purging({ of: selection }: { of: Selection }) {
  const request = { path: { name: selection.queue }, body: selectionOf(selection) }
  return (
    <Response of={useDryRun('/v1/queues/{name}/dead-letters/purge', request, recounts)}>
      {({ purged, preview }) => (
        <>
          <Total of={purged} />
          <p>
            <Counted messages={purged} at={preview?.countedAt} /> will leave the queue. While the log keeps them, you can restore
            them as new messages, on the queue's tab Purged.
          </p>
          {!!preview?.circuits && (
            <Note kind="warn">
              The purge does not close the circuits of their routing keys. The remaining messages of these keys are delivered
              without them, after a successful probe or when you close the circuits.
            </Note>
          )}
        </>
      )}
    </Response>
  )
}

/** What a command did, and which messages stay. */
function resultOf(
  done: ComponentChildren,
  {
    circuitOpen = 0,
    queueFull = 0,
    kept = 0,
    remaining = 0,
    expired = 0,
    wouldExpire = 0,
    failed = [],
    warning,
  }: Partial<Schemas['RecoverResult']>,
) {
  const others = remaining - circuitOpen - queueFull - kept
  return (
    <Note kind={remaining + failed.length + expired + wouldExpire > 0 || warning ? 'warn' : 'good'}>
      <p>{done}</p>
      {warning && <p>{warning}</p>}
      {wouldExpire > 0 && <p>{staysOpen(wouldExpire)}</p>}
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
        <Table label="Refused messages" head={['Message', 'Why it stays as it was']}>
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
