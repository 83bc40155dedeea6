import { call, type Schemas } from '../api'
import { count, many } from '../format'
import { Command } from '../ui/command'
import { Note } from '../ui/page'
import { Ago } from '../ui/value'

type Circuit = Schemas['KeyCircuit']
type Closing = Schemas['CloseCircuitRequest']
type Closed = Omit<Schemas['CloseCircuitsResult'], 'nextCursor'>
type Counts = Omit<Closed, 'warning'>

/** The request for a dialog with Expiries. Skipped dead letters stay, so that an old message cannot overwrite a newer one. */
export const closingOf = (recover: boolean, shown: FormData): Closing =>
  recover ? { renewTtl: shown.has('renewTtl') } : { recover }

export const closeCircuit = ({ channel, routingKey }: Circuit, body: Closing, signal: AbortSignal) =>
  call('post', '/v1/queues/{name}/circuits/close', { path: { name: channel }, query: { routingKey }, body }, { signal })

/** Adds up one kind of dead letters behind circuits. */
export const totalOf = (circuits: Circuit[], kind: 'failed' | 'held' | 'skipped' | 'heldExpired'): number =>
  circuits.reduce((sum, { counts }) => sum + (counts?.[kind] ?? 0), 0)

/** The dead letters that closing circuits brings back, unless they expire. */
export const blockedBy = (circuits: Circuit[]): number => totalOf(circuits, 'failed') + totalOf(circuits, 'held')

/** Says which held messages would expire on their return, and offers to keep them. */
export function Expiries({ of: circuits, partial }: { of: Circuit[]; partial?: boolean }) {
  const expired = totalOf(circuits, 'heldExpired')
  const [next] = circuits.flatMap(({ counts }) => counts?.nextExpiryAt ?? []).sort()
  if (expired === 0 && !next && !partial) {
    return null
  }
  return (
    <Note kind={expired > 0 ? 'warn' : 'plain'}>
      <p>
        {expired > 0 && `The TTL of ${many(expired, 'held message')} has ended. `}
        {next && (
          <>
            The next TTL ends <Ago at={next} />.{' '}
          </>
        )}
        A message that returns after its TTL expires instead of being delivered.
      </p>
      <label>
        <input type="checkbox" name="renewTtl" /> Renew the TTLs, so that none expires now
      </label>
    </Note>
  )
}

async function* closeEach(circuits: Circuit[], body: Closing, signal: AbortSignal): AsyncGenerator<Partial<Closed>> {
  for (const circuit of circuits) {
    const result = await closeCircuit(circuit, body, signal)
    yield { ...result, closed: result.changed ? 1 : 0 }
  }
}

async function* closeAll(name: string, body: Closing, signal: AbortSignal): AsyncGenerator<Closed> {
  let cursor: string | undefined
  do {
    const page = await call(
      'post',
      '/v1/queues/{name}/circuits/close-all',
      { path: { name }, body: { ...body, cursor } },
      { signal },
    )
    yield page
    cursor = page.nextCursor
  } while (cursor)
}

interface CloseProps {
  allowed: boolean
  circuits: Circuit[]
  /** The queue, if all of its circuits are to be closed. */
  allOf?: string
  /** Whether that queue has more circuits than are listed. */
  partial?: boolean
  done: () => void
}

/** Closes the selected circuits, or all of a queue. */
export function Close({ allowed, circuits, allOf, partial, done }: CloseProps) {
  const skipped = totalOf(circuits, 'skipped')
  const some = circuits.length === 1 ? 'a circuit' : `${circuits.length} circuits`
  return (
    <Command
      allowed={allowed}
      label={allOf ? 'Close all' : `Close ${circuits.length || ''} selected`}
      title={allOf ? `Close all circuits of ${allOf}` : `Close ${some}`}
      disabled={circuits.length === 0}
      stoppable
      fields={{ recover: true }}
      run={async ({ values: { recover }, progress, signal, shown }) => {
        const body = closingOf(recover, shown)
        const sum: Counts = { closed: 0, busy: 0, messages: 0, expired: 0, skipped: 0, remaining: 0 }
        let warning: string | undefined
        for await (const part of allOf ? closeAll(allOf, body, signal) : closeEach(circuits, body, signal)) {
          for (const field of Object.keys(sum) as (keyof Counts)[]) {
            sum[field] += part[field] ?? 0
          }
          warning ??= part.warning
          progress(`${many(sum.closed, 'circuit')} closed`)
        }
        done()
        return resultOf({ ...sum, warning })
      }}
    >
      {({ values: { recover }, box }) => (
        <>
          <p>
            New messages of {partial && 'more than '}
            {many(circuits.length, 'routing key')} will be delivered again.
            {allOf && ' This includes circuits that were opened by hand.'}
            {partial && ` The numbers below cover only the first ${count(circuits.length)}.`}
          </p>
          {circuits.some(({ probeAt }) => probeAt) && (
            <p>Waiting is usually enough: a circuit closes by itself when its next probe succeeds.</p>
          )}
          <label>
            <input type="checkbox" {...box('recover')} /> Recover the {many(blockedBy(circuits), 'dead letter')} behind them
            first, in order
          </label>
          {skipped > 0 && (
            <p>
              {many(skipped, 'skipped dead letter stays', 'skipped dead letters stay')}, because newer messages may have replaced
              them.
            </p>
          )}
          {recover ? (
            <Expiries of={circuits} partial={partial} />
          ) : (
            <Note kind="warn">Newer messages will overtake the dead letters.</Note>
          )}
        </>
      )}
    </Command>
  )
}

function resultOf({ closed, busy, messages, expired, remaining, warning }: Closed) {
  return (
    <Note kind={remaining + expired + busy > 0 ? 'warn' : 'good'}>
      {many(closed, 'circuit')} closed, {many(messages, 'dead letter')} recovered.
      {expired > 0 && ` ${many(expired, 'message')} expired instead.`}
      {remaining > 0 && ` ${many(remaining, 'dead letter stays', 'dead letters stay')}, and newer messages overtake them.`}
      {warning && ` ${warning}`}
      {busy > 0 && ` ${many(busy, 'circuit stays', 'circuits stay')} open, because a transaction holds the key. Try again.`}
    </Note>
  )
}
