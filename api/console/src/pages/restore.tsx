import type { Schemas } from '../api'
import { count, many } from '../format'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Command } from '../ui/command'
import type { Form } from '../ui/form'
import { useOutdated } from '../ui/outdated'
import { Note, Response } from '../ui/page'
import { dryRun } from '../ui/preview'
import { inSteps } from '../ui/progress'
import { ChannelLink } from '../ui/value'

type Result = Schemas['RestoreResult']

interface RestoreProps {
  queue: string
  of: Pick<Schemas['RestoreRequest'], 'events' | 'ids'>
  label: string
  disabled?: boolean
  over?: boolean
  done?: () => void
}

const route = '/v1/queues/{name}/restore'

/** Undoes a purge or a cancellation. */
export function Restore({ queue, of, done, ...button }: RestoreProps) {
  const may = useRights()
  return (
    <Command
      {...button}
      allowed={may('recover', queue) && may('read', queue)}
      title={`Restore messages of ${queue}`}
      stoppable
      fields={{ ...of, repeat: false }}
      preview={({ values }) =>
        dryRun(
          route,
          { path: { name: queue }, body: values },
          {
            bound: () => ({}), // the events or IDs are one
            outgrows: (now, shown) => now.restored > shown.restored,
            label: values.events && (({ restored }) => `Restore ${many(restored, 'message')}`),
          },
        )
      }
      once={({ values }) => values.repeat}
      run={async ({ values: { repeat }, shown, ...run }) => {
        const result = await inSteps(route, shown.request, run, {
          all: shown.restored,
          done: ({ restored }) => restored,
          words: (n) => `${many(n, 'message was', 'messages were')} restored`,
        })
        if (result.queueFull === 0) {
          done?.()
        }
        return (
          <Note kind={result.circuitOpen + result.gone + result.queueFull > 0 ? 'warn' : 'good'}>
            <p>
              {many(result.restored, 'message')} restored to <ChannelLink name={queue} />.
            </p>
            <Others of={result} repeat={repeat} />
          </Note>
        )
      }}
    >
      {({ preview, box }) => (
        <>
          <Response of={preview}>{(plan) => <Plan of={plan} repeat={box('repeat')} />}</Response>
          <OrderAfterRestore queue={queue} />
          <p>
            They come back as new messages at the end of the queue, and linked channels get no copies. A message that is not due
            yet keeps its due time and its expiry. Any other is due at once, and has the queue's TTL, if any, instead of its own.
          </p>
        </>
      )}
    </Command>
  )
}

const whenFull = {
  wait: 'The queue has no room for all of them. It gets only those that fit, so that it evicts none.',
  reject: 'They take the queue over its limit, so it rejects publishes until its consumers have made room.',
}

function Plan({ of: plan, repeat }: { of: Result; repeat: ReturnType<Form<object>['box']> }) {
  useOutdated(plan.restored === 0)
  return (
    <>
      <p>
        <strong>{many(plan.restored, 'message')}</strong> will be restored{plan.full === 'wait' && ' at most'}.
      </p>
      <Others of={plan} repeat={repeat.checked} />
      {plan.full && <Note kind="warn">{whenFull[plan.full]}</Note>}
      {plan.restoredBefore > 0 && (
        <label>
          <input type="checkbox" {...repeat} /> Restore those once more, although consumers may then get them twice
        </label>
      )}
    </>
  )
}

/** Says, for a FIFO queue, that a restore does not bring back the order. */
export function OrderAfterRestore({ queue }: { queue: string }) {
  const channel = useGet('/v1/channels/{name}', { path: { name: queue } }).data
  return (
    channel?.mode === 'fifo' && (
      <Note kind="warn">In this FIFO queue, a restored message comes behind the newer messages of its routing key.</Note>
    )
  )
}

/** The selected messages that do not come back to wait in the queue. */
function Others({ of, repeat }: { of: Result; repeat: boolean }) {
  const { circuitOpen, restoredBefore, waiting, superseded, gone, queueFull } = of
  return (
    <>
      {circuitOpen > 0 && <p>{count(circuitOpen)} of them: held as dead letters, behind an open circuit.</p>}
      {queueFull > 0 && (
        <p>{count(queueFull)} left out: the queue is full. Restore the same selection again when consumers have made room.</p>
      )}
      {waiting > 0 && <p>{count(waiting)} left out: already back in the queue.</p>}
      {superseded > 0 && <p>{count(superseded)} left out: a later copy is selected too.</p>}
      {gone > 0 && <p>{count(gone)} left out: the payload is gone from the log.</p>}
      {restoredBefore > 0 && (
        <p>
          {count(restoredBefore)} {repeat ? 'of the selection' : 'left out'}: restored or republished before.
        </p>
      )}
    </>
  )
}
