import type { ComponentChildren } from 'preact'
import type { Schemas } from '../api'
import { many } from '../format'
import { someChannel, useRights } from '../rights'
import { ChannelInput, Command, Field } from '../ui/command'
import type { Form } from '../ui/form'
import { useOutdated } from '../ui/outdated'
import { Note, Response } from '../ui/page'
import { type DryRun, dryRun } from '../ui/preview'
import { inSteps } from '../ui/progress'
import { Table } from '../ui/table'
import { ChannelLink, MessageLink, UndoLink } from '../ui/value'
import { Expiries, laterCircuits, staysOpen } from './circuits_close'
import { OrderAfterRestore } from './restore'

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

const [recover, purge] = ['/v1/queues/{name}/dead-letters/recover', '/v1/queues/{name}/dead-letters/purge'] as const

const laterDeadLetters = 'Dead letters that come after its first count stay.'

/** Selects by the ids, or else all that match. Given the time of a count, it selects only those that were counted. */
function selectionOf({ chosen: { channel: _, ...filter } = {}, ids }: Selection, diedBefore?: string) {
  if (ids.length > 0) {
    return { ids }
  }
  const key = filter.routingKey === '' ? { routingKey: undefined, withoutKey: true } : {}
  return diedBefore || Object.keys(filter).length > 0
    ? { all: undefined, filter: { ...filter, ...key, diedBefore } }
    : { all: true }
}

const recovering = { to: '', closeCircuits: true, renewTtl: false, letExpire: false, overtake: false }

type Recovering = typeof recovering & { selection: Selection }

function recoveryOf({ selection, to, overtake, ...closing }: Recovering) {
  const body = { ...selectionOf(selection), to: to || undefined, ...(closing.closeCircuits ? closing : { overtake }) }
  return dryRun(
    recover,
    { path: { name: selection.queue }, body },
    {
      bound: ({ preview }) => ({
        ...selectionOf(selection, preview?.countedAt),
        openedBefore: closing.closeCircuits ? preview?.countedAt : undefined,
      }),
      moves: closing.closeCircuits ? `${laterDeadLetters} ${laterCircuits}` : laterDeadLetters,
    },
  )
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
      fields={{ ...recovering, selection }}
      preview={({ values }) => recoveryOf(values)}
      once={({ values }) => values.selection.ids.length > 0 && !values.to} // they keep their IDs, and may have died again
      run={async ({ values: { to }, shown, ...run }) => {
        const result = await inSteps(recover, shown.request, run, {
          all: shown.recovered,
          done: ({ recovered }) => recovered,
          words: (n) => `${many(n, 'dead letter was', 'dead letters were')} recovered`,
        })
        done?.()
        const { recovered, closed, byClosing } = result
        return resultOf(
          queue,
          <>
            {many(recovered, 'dead letter')} recovered. {!!closed && `${many(closed, 'circuit')} closed. `}
            {to && !!byClosing && `${many(byClosing, 'of the messages is', 'of the messages are')} back in ${queue}. `}
            See what happens next in <ChannelLink name={to || queue} />
          </>,
          result,
        )
      }}
    >
      {(content) => (
        <>
          {may('publish', someChannel) && (
            <Field name="Target channel" hint="Leave it empty to send them back to where they came from.">
              <ChannelInput value={content.values.to} placeholder={`back to ${queue}`} onInput={(to) => content.set({ to })} />
            </Field>
          )}
          <Response of={content.preview}>{(plan) => <Recovery of={plan} {...content} />}</Response>
        </>
      )}
    </Command>
  )
}

/** Says what a recovery would do, and asks what becomes of the circuits that it meets. */
function Recovery({ of: plan, values, box }: { of: DryRun<typeof recover> } & Form<Recovering>) {
  const { recovered, circuitOpen, byClosing = 0, expired, wouldExpire, preview } = plan
  const { to, closeCircuits, overtake, selection } = values
  const selected = to ? recovered - byClosing : recovered
  const refused = !!preview?.overtaking && !overtake
  useOutdated(refused)
  return (
    <>
      {refused ? (
        <Note kind="warn">
          This would overtake earlier dead letters of the same routing key. Close the circuit, which keeps the order, or allow it
          below.
        </Note>
      ) : (
        <p>
          <strong>{many(selected, 'dead letter')}</strong>{' '}
          {to
            ? `will become ${selected === 1 ? 'a new message' : 'new messages'} of ${to}.`
            : 'will be delivered again, before newer messages of the same routing key.'}
          {circuitOpen > 0 && ` ${many(circuitOpen, 'other stays behind its circuit', 'others stay behind their circuits')}.`}
        </p>
      )}
      {!!preview?.circuits && (
        <label>
          <input type="checkbox" {...box('closeCircuits')} /> Close{' '}
          {preview.circuits === 1
            ? 'the circuit of the routing key'
            : `the ${many(preview.circuits, 'circuit')} of their routing keys`}
          <br />
          {closeCircuits && byClosing > 0 && (
            <small>
              {byClosing === 1
                ? `Then the one ${to ? 'other ' : ''}dead letter that is still blocked returns to ${selection.queue}, whatever its reason.`
                : `Then all ${many(byClosing, to ? 'other dead letter' : 'dead letter')} that are still blocked return to ${selection.queue}, in order, whatever their reason.`}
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
      {!!preview?.overtaking && (
        <label>
          <input type="checkbox" {...box('overtake')} /> Let the selection overtake earlier dead letters
        </label>
      )}
      {!to && !!preview?.skipped && (
        <Note kind="warn">
          This includes {many(preview.skipped, 'skipped dead letter')}. A key goes on without its skipped messages, so an old
          message may overwrite what a newer one has done.
        </Note>
      )}
    </>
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
      fields={selection}
      preview={({ values }) =>
        dryRun(
          purge,
          { path: { name: queue }, body: selectionOf(values) },
          {
            bound: ({ preview }) => selectionOf(values, preview?.countedAt),
            moves: laterDeadLetters,
          },
        )
      }
      run={async ({ shown, ...run }) => {
        const result = await inSteps(purge, shown.request, run, {
          all: shown.purged,
          done: ({ purged }) => purged,
          words: (n) => `${many(n, 'dead letter was', 'dead letters were')} purged`,
        })
        done?.()
        return resultOf(
          queue,
          <>
            {many(result.purged, 'dead letter')} purged. <UndoLink queue={queue} event={result.event} />
          </>,
          result,
        )
      }}
    >
      {({ preview }) => (
        <>
          <Response of={preview}>{(plan) => <Purging of={plan} />}</Response>
          <OrderAfterRestore queue={queue} />
        </>
      )}
    </Command>
  )
}

function Purging({ of: { purged, preview } }: { of: Schemas['PurgeDeadLettersResult'] }) {
  return (
    <>
      <p>
        <strong>{many(purged, 'dead letter')}</strong> will leave the queue. While the log keeps purged messages, you can restore
        them as new messages, on the queue's tab Purged.
      </p>
      {!!preview?.circuits && (
        <Note kind="warn">
          The purge closes no circuit. The remaining messages of a blocked routing key are delivered without the purged ones,
          after a successful probe or when you close its circuit.
        </Note>
      )}
    </>
  )
}

/** What a command did, and which messages stay. */
function resultOf(
  queue: string,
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
          {many(circuitOpen, 'dead letter stays', 'dead letters stay')}, because the circuit of the routing key is not closed.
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
          {many(kept, 'dead letter stays', 'dead letters stay')}, because the forwarding queue has kept its own copy. Use Recover
          there.
        </p>
      )}
      {others > 0 && (
        <p>
          {many(others, 'dead letter stays', 'dead letters stay')}, because no link leads on from the target, or because of
          another transaction's lock. Try again.
        </p>
      )}
      {failed.length > 0 && (
        <Table label="Refused messages" head={['Message', 'Why it stays as it was']}>
          {failed.map(({ id, detail }) => (
            <tr key={id}>
              <td>
                <MessageLink id={id} channel={queue} />
              </td>
              <td>{detail}</td>
            </tr>
          ))}
        </Table>
      )}
    </Note>
  )
}
