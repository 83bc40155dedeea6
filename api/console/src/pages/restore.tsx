import { call, type Refusal, type Schemas } from '../api'
import { count, many } from '../format'
import { useRights } from '../rights'
import { Command, interruption } from '../ui/command'
import type { Form } from '../ui/form'
import { Note, Response } from '../ui/page'
import { useDryRun } from '../ui/preview'
import { Progress, Total, totalOf } from '../ui/progress'
import { ChannelLink } from '../ui/value'

type Result = Schemas['RestoreResult']

interface Removed {
  queue: string
  of: Pick<Schemas['RestoreRequest'], 'events' | 'ids'>
}

interface RestoreProps extends Removed {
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
      fields={{ repeat: false }}
      run={async ({ values: { repeat }, progress, signal, shown }) => {
        let restored = 0
        const step = (soFar: Result) => {
          restored = soFar.restored
          progress(<Progress done={restored} all={totalOf(shown)} />)
        }
        try {
          const result = await call('post', route, { path: { name: queue }, body: { ...of, repeat } }, { signal, step })
          if (result.queueFull === 0) {
            done?.()
          }
          return (
            <Note kind={result.circuitOpen + result.gone + result.queueFull > 0 ? 'warn' : 'good'}>
              <p>
                {many(restored, 'message')} restored to <ChannelLink name={queue} />.
              </p>
              <Others of={result} repeat={repeat} />
            </Note>
          )
        } catch (fault) {
          throw interruption(
            fault as Refusal,
            signal,
            `${many(restored, 'message was', 'messages were')} restored`,
            'still purged',
          )
        }
      }}
    >
      {(form) => (
        <>
          <Preview queue={queue} of={of} form={form} />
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

function Preview({ queue, of, form: { values, box } }: Removed & { form: Form<{ repeat: boolean }> }) {
  return (
    <Response of={useDryRun(route, { path: { name: queue }, body: { ...of, ...values } })}>
      {(plan) => (
        <>
          <Total of={plan.restored} />
          <p>
            <strong>{many(plan.restored, 'message')}</strong> will be restored{plan.full === 'wait' && ' at most'}.
          </p>
          <Others of={plan} repeat={values.repeat} />
          {plan.full && <Note kind="warn">{whenFull[plan.full]}</Note>}
          {plan.restoredBefore > 0 && (
            <label>
              <input type="checkbox" {...box('repeat')} /> Restore those once more, although consumers may then get them twice
            </label>
          )}
        </>
      )}
    </Response>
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
