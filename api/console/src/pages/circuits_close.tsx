import type { Schemas } from '../api'
import { many } from '../format'
import { Command, Field } from '../ui/command'
import type { Form } from '../ui/form'
import { Note, Response } from '../ui/page'
import { type DryRun, dryRun, type Previewed } from '../ui/preview'
import { inSteps } from '../ui/progress'
import { Ago } from '../ui/value'

type Circuit = Schemas['KeyCircuit']
type Closed = Schemas['CloseCircuitsResult']

type Choices = Record<'renew' | 'letExpire', ReturnType<Form<object>['box']>>

/** Counts the circuits that the broker refuses to close without a choice about their expired messages. */
export function staysOpen(circuits: number) {
  return `${many(circuits, 'circuit stays', 'circuits stay')} open, because the newest message is past its TTL, so that the key would end on an older one.`
}

export const laterCircuits =
  'Circuits that are opened after its first count stay open. The others also return the messages that join them until you confirm.'

/** Says which held messages would expire on their return, and offers to keep them. */
export function Expiries({
  expired = 0,
  next,
  wouldExpire = 0,
  renew,
  letExpire,
}: Choices & {
  expired?: number
  next?: string
  wouldExpire?: number
}) {
  if (expired + wouldExpire === 0 && !next && !renew.checked) {
    return null
  }
  return (
    <Note kind={expired + wouldExpire > 0 ? 'warn' : 'plain'}>
      <p>
        {wouldExpire > 0 && `${staysOpen(wouldExpire)} `}
        {expired > 0 && `The TTL of ${many(expired, 'held message')} has ended. `}
        {next && (
          <>
            The next TTL ends <Ago at={next} />.{' '}
          </>
        )}
        A message that returns after its TTL expires instead of being delivered.
      </p>
      <label>
        <input type="checkbox" {...renew} /> Renew the TTLs, so that none expires now
      </label>
      {!renew.checked && (wouldExpire > 0 || letExpire.checked) && (
        <label>
          <input type="checkbox" {...letExpire} /> Let them expire, and deliver the older messages
        </label>
      )}
    </Note>
  )
}

interface CloseProps {
  allowed: boolean
  circuits: Circuit[]
  /** The queue, if all of its circuits are to be closed, also those that are not listed. */
  allOf?: string
  done: () => void
}

interface Fields extends Pick<CloseProps, 'circuits' | 'allOf'> {
  queue: string
  recover: boolean
  renewTtl: boolean
  letExpire: boolean
}

const route = '/v1/queues/{name}/circuits/close-all'

function requestOf({ circuits, allOf, queue, recover, renewTtl, letExpire }: Fields) {
  const routingKeys = circuits.filter(({ channel }) => channel === queue).map(({ routingKey }) => routingKey)
  return {
    path: { name: queue },
    body: { ...(allOf ? { allPages: true } : { routingKeys }), recover, renewTtl: recover && renewTtl, letExpire },
  }
}

/** Closes the selected circuits of a queue, or all of them. */
export function Close({ allowed, circuits, allOf, done }: CloseProps) {
  const queues = [...new Set(circuits.map(({ channel }) => channel))]
  const some = circuits.length === 1 ? 'a circuit' : `${circuits.length} circuits`
  return (
    <Command
      allowed={allowed}
      label={allOf ? 'Close all' : `Close ${circuits.length || ''} selected`}
      title={allOf ? `Close all circuits of ${allOf}` : `Close ${some}`}
      disabled={circuits.length === 0}
      stoppable
      fields={{ circuits, allOf, queue: allOf ?? queues[0] ?? '', recover: true, renewTtl: false, letExpire: false }}
      preview={({ values }) =>
        dryRun(route, requestOf(values), { bound: ({ countedAt }) => ({ openedBefore: countedAt }), moves: laterCircuits })
      }
      run={async ({ shown, ...run }) => {
        const result = await inSteps(route, shown.request, run, {
          all: shown.closed,
          done: ({ closed }) => closed,
          words: (n) => `${many(n, 'circuit was', 'circuits were')} closed`,
        })
        if (queues.length <= 1) {
          done()
        }
        return resultOf(result)
      }}
    >
      {({ preview, field, box }) => (
        <>
          {queues.length > 1 && (
            <Field name="Queue" hint="This closes the circuits of one queue. The others stay selected.">
              <select {...field('queue')}>
                {queues.map((name) => (
                  <option key={name}>{name}</option>
                ))}
              </select>
            </Field>
          )}
          {circuits.some(({ probeAt }) => probeAt) && (
            <p>Waiting is usually enough: a circuit closes by itself when its next probe succeeds.</p>
          )}
          <label>
            <input type="checkbox" {...box('recover')} /> Recover the dead letters behind them first, in order
          </label>
          <Plan of={preview} renew={box('renewTtl')} letExpire={box('letExpire')} />
        </>
      )}
    </Command>
  )
}

function Plan({ of: preview, ...choices }: Choices & { of: Previewed<DryRun<typeof route>> }) {
  return (
    <Response of={preview}>
      {({ closed, messages, expired, remaining, nextExpiryAt, wouldExpire, request: { body } }) => (
        <>
          <p>
            New messages of <strong>{many(closed, 'routing key')}</strong> will be delivered again
            {body?.recover && `, after ${many(messages, 'recovered dead letter')}`}.
            {body?.allPages && ' This includes circuits that were opened by hand.'}
          </p>
          {body?.recover ? (
            <>
              {remaining > 0 && (
                <p>
                  {many(remaining, 'skipped dead letter stays', 'skipped dead letters stay')}, because newer messages may have
                  replaced {remaining === 1 ? 'it' : 'them'}.
                </p>
              )}
              <Expiries expired={expired} next={nextExpiryAt} wouldExpire={wouldExpire} {...choices} />
            </>
          ) : (
            <Note kind="warn">Newer messages will overtake {many(remaining, 'dead letter')}.</Note>
          )}
        </>
      )}
    </Response>
  )
}

function resultOf({ closed, busy, messages, expired, remaining, warning, wouldExpire = 0 }: Closed) {
  return (
    <Note kind={remaining + expired + busy + wouldExpire > 0 ? 'warn' : 'good'}>
      {many(closed, 'circuit')} closed, {many(messages, 'dead letter')} recovered.
      {expired > 0 && ` ${many(expired, 'message')} expired instead.`}
      {remaining > 0 &&
        ` ${many(remaining, 'dead letter stays', 'dead letters stay')}, and newer messages overtake ${remaining === 1 ? 'it' : 'them'}.`}
      {warning && ` ${warning}`}
      {wouldExpire > 0 && ` ${staysOpen(wouldExpire)}`}
      {busy > 0 && ` ${many(busy, 'circuit stays', 'circuits stay')} open, because a transaction holds the key. Try again.`}
    </Note>
  )
}
