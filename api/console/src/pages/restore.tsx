import { useQuery } from '@tanstack/preact-query'
import { call, type Refusal } from '../api'
import { count, many } from '../format'
import { useRights } from '../rights'
import { Command } from '../ui/command'
import { Note, Response } from '../ui/page'
import { ChannelLink } from '../ui/value'

const perRequest = 50_000 // the most ids that a republish takes

interface Removed {
  queue: string
  /** Returns the ids of the messages, in one list for each event that has removed some. */
  ids: () => number[][]
}

interface Outcome {
  messages: number
  dead: number
  waiting: number
  gone: number
  superseded: number
  full: boolean
}

/** Republishes messages into their own queue, in their order. Linked channels have had their copies, and get no more. */
async function republish({ queue, ids }: Removed, dryRun: boolean, signal: AbortSignal): Promise<Outcome> {
  const all = ids()
    .flat()
    .sort((a, b) => a - b)
  const sum: Outcome = { messages: 0, dead: 0, waiting: 0, gone: 0, superseded: 0, full: false }
  for (let at = 0; at < all.length; at += perRequest) {
    const body = { source: queue, target: queue, ids: all.slice(at, at + perRequest), skipLinks: true, dryRun, limit: 1 }
    const part = await call('post', '/v1/republishes', { body }, { signal })
    for (const field of ['messages', 'dead', 'waiting', 'gone', 'superseded'] as const) {
      sum[field] += part[field] ?? 0
    }
    sum.full ||= !!part.preview?.destinations.some(({ full }) => full)
  }
  return sum
}

/** Reports whether the first message of any of the events has been republished into the queue. */
async function wasRestored({ queue, ids }: Removed, signal: AbortSignal): Promise<boolean> {
  for (const [id = 0] of ids()) {
    // The message may have left the log, or have copies that the user may not read. That does not prevent a restore.
    const lineage = await call('get', '/v1/messages/{id}/lineage', { path: { id } }, { signal }).catch(() => undefined)
    if (lineage?.messages.some((m) => m.parentMessageId === id && m.cause === 'republish' && m.channel === queue)) {
      return true
    }
  }
  return false
}

interface RestoreProps extends Removed {
  label: string
  disabled?: boolean
  over?: boolean
  done?: () => void
}

/** Undoes a purge or a cancellation. */
export function Restore({ queue, ids, done, ...button }: RestoreProps) {
  const may = useRights()
  return (
    <Command
      {...button}
      allowed={may('recover', queue) && may('read', queue)}
      title={`Restore messages of ${queue}`}
      run={async ({ signal }) => {
        const outcome = await republish({ queue, ids }, false, signal)
        done?.()
        return (
          <Note kind={outcome.dead + outcome.gone > 0 ? 'warn' : 'good'}>
            <p>
              {many(outcome.messages - outcome.dead, 'message')} restored to <ChannelLink name={queue} />.
            </p>
            <Others of={outcome} />
          </Note>
        )
      }}
    >
      <Preview queue={queue} ids={ids} />
      <p>
        They come back as new messages at the end of the queue, and are due at once, also those that were delayed or dead letters.
        Linked channels get no copies.
      </p>
    </Command>
  )
}

function Preview(removed: Removed) {
  const plan = useQuery<Outcome & { again: boolean }, Refusal>({
    queryKey: ['restore', removed.queue],
    queryFn: async ({ signal }) => ({ ...(await republish(removed, true, signal)), again: await wasRestored(removed, signal) }),
    staleTime: Number.POSITIVE_INFINITY,
    gcTime: 0, // each dialog counts its own selection
  })
  return (
    <Response of={plan}>
      {(outcome) => (
        <>
          <p>
            <strong>{many(outcome.messages - outcome.dead, 'message')}</strong> will be restored.
          </p>
          <Others of={outcome} />
          {outcome.full && <Note kind="warn">They do not all fit within the limit of the queue.</Note>}
          {outcome.again && outcome.messages > 0 && (
            <Note kind="warn">
              <p>Some of them were restored or republished before, so consumers may get them twice.</p>
              <label>
                <input type="checkbox" required /> Restore them all the same
              </label>
            </Note>
          )}
        </>
      )}
    </Response>
  )
}

/** The selected messages that do not come back to wait in the queue. */
function Others({ of: { dead, waiting, gone, superseded } }: { of: Outcome }) {
  return (
    <>
      {dead > 0 && <p>{count(dead)} more: held as dead letters, behind an open circuit.</p>}
      {waiting > 0 && <p>{count(waiting)} left out: already back in the queue.</p>}
      {superseded > 0 && <p>{count(superseded)} left out: a later copy is selected too.</p>}
      {gone > 0 && <p>{count(gone)} left out: the payload is gone from the log.</p>}
    </>
  )
}
