import { Link } from 'wouter-preact'
import { address, call, type Schemas } from '../api'
import { count, many } from '../format'
import { useGet } from '../live'
import { someChannel, useRights } from '../rights'
import { ChannelInput, Command, Field } from '../ui/command'
import type { Run } from '../ui/dialog'
import { Note, Response } from '../ui/page'
import { type DryRun, dryRun, type Previewed } from '../ui/preview'
import { inSteps } from '../ui/progress'
import { Table } from '../ui/table'
import { ChannelLink } from '../ui/value'

type Result = Schemas['ReturnResult']

/** Tells whether a message came here after a failure, and not in a retry loop or from a delay queue. */
export const failedElsewhere = ({ forwardedFrom }: Schemas['StoredMessage']): boolean => forwardedFrom?.outcome === 'failed'

/** Tells whether the broker takes a queue for an error queue. */
export function useHoldsFailures({ name, mode, counts }: Schemas['Channel']): boolean {
  const may = useRights()
  const enabled = mode !== 'fifo' && !!counts?.ready && (may('read', name) || may('recover', name))
  const { data } = useGet('/v1/dead-letters', { query: { channel: name, limit: 1 } }, { every: 30, enabled })
  return enabled && !!data?.errorQueues?.some(({ queue }) => queue === name)
}

const route = '/v1/queues/{name}/dead-letters/return'

function planOf(name: string, body: Schemas['ReturnRequest']) {
  return dryRun(
    route,
    { path: { name }, body },
    {
      bound: ({ toId }) => ({ toId }),
      moves: `Messages that reach ${name} after its first count stay there.`,
    },
  )
}

/** Runs a return that may take many steps. With to, it is a move. */
async function returnMany({ shown, ...run }: Run<object, undefined, DryRun<typeof route>>) {
  const verb = shown.request.body.to ? 'moved' : 'returned'
  const result = await inSteps(route, shown.request, run, {
    all: shown.returned,
    done: ({ returned }) => returned,
    words: (n) => `${many(n, 'message was', 'messages were')} ${verb}`,
  })
  return resultOf(result, verb)
}

/** Says where the messages of a return or a move would go, and why the others would stay. */
function Plan({ of: preview }: { of: Previewed<DryRun<typeof route>> }) {
  return (
    <Response of={preview}>
      {(plan) => <Outcome of={plan} verb={plan.request.body.to ? 'will be moved' : 'will be returned'} />}
    </Response>
  )
}

/** Returns one message of an error queue to the queue in which it failed. That is unknown if the user may not read it. */
export function ReturnOne({ of, source, over }: { of: Schemas['StoredMessage']; source?: string; over: boolean }) {
  const may = useRights()
  const { channel: name, messageId } = of
  return (
    <Command
      allowed={may('recover', name) && (!source || may('recover', source))}
      over={over}
      label="Return"
      title={`Return message ${messageId}`}
      run={async () => resultOf(await call('post', route, { path: { name }, body: { ids: [messageId] } }))}
    >
      <p>
        The message leaves {name}, and goes back to {source ?? 'the queue in which it failed'}. No other channel gets a copy. Its
        attempts start afresh, so fix the cause first.
      </p>
    </Command>
  )
}

const failedIn = (from: string) => (from ? { filter: { from } } : { all: true })

/** Returns the ready messages of an error queue, each to the queue in which it failed. */
export function ReturnAll({ of: { name, counts }, over }: { of: Schemas['Channel']; over: boolean }) {
  const may = useRights()
  return (
    <Command
      allowed={may('recover', name)}
      over={over}
      label="Return all"
      title={`Return the messages of ${name}`}
      disabled={!counts?.ready}
      stoppable
      fields={{ from: '' }}
      preview={({ values }) => planOf(name, failedIn(values.from))}
      run={returnMany}
    >
      {({ values: { from }, preview, set }) => (
        <>
          <p>
            Each message goes back to the queue in which it failed. No other channel gets a copy. Their attempts start afresh, so
            fix the cause first.
          </p>
          <Field name="Only those that failed in" hint="Leave it empty to return the messages of all queues.">
            <ChannelInput value={from} kind="queue" onInput={(from) => set({ from })} />
          </Field>
          <Plan of={preview} />
        </>
      )}
    </Command>
  )
}

/** Moves one ready message of a standard queue to another queue, whether or not a queue has forwarded it. */
export function MoveOne({ of: { channel: name, messageId, state } }: { of: Schemas['StoredMessage'] }) {
  const may = useRights()
  const allowed = may('recover', name) && may('publish', someChannel)
  const queue = useGet('/v1/channels/{name}', { path: { name } }, { enabled: allowed && state === 'ready' }).data
  return (
    <Command
      allowed={allowed}
      over={state !== 'ready' || queue?.mode !== 'standard'}
      label="Move"
      title={`Move message ${messageId}`}
      fields={{ to: '' }}
      run={async ({ values: { to } }) =>
        resultOf(await call('post', route, { path: { name }, body: { ids: [messageId], to } }), 'moved')
      }
    >
      {({ values: { to }, set }) => (
        <>
          <p>The message leaves {name}, and becomes a new message of the target queue. No other channel gets a copy.</p>
          <Target value={to} onInput={(to) => set({ to })} />
        </>
      )}
    </Command>
  )
}

/** Moves all ready messages of a standard queue to another queue. */
export function MoveAll({ of: { name, mode, counts }, over }: { of: Schemas['Channel']; over: boolean }) {
  const may = useRights()
  return (
    <Command
      allowed={may('recover', name) && may('publish', someChannel)}
      over={over || mode !== 'standard' || !counts?.ready}
      label="Move all"
      title={`Move the messages of ${name}`}
      stoppable
      fields={{ to: '' }}
      preview={({ values: { to } }) => (to ? planOf(name, { all: true, to }) : undefined)}
      run={returnMany}
    >
      {({ values: { to }, preview, set }) => (
        <>
          <p>
            Each ready message of {name} becomes a new message of the target queue, whether or not it has failed. No other channel
            gets a copy.
          </p>
          <Target value={to} onInput={(to) => set({ to })} />
          {to && <Plan of={preview} />}
        </>
      )}
    </Command>
  )
}

function Target(input: { value: string; onInput: (name: string) => void }) {
  return (
    <Field name="Target queue">
      <ChannelInput {...input} kind="queue" required />
    </Field>
  )
}

function resultOf(result: Result, verb = 'returned') {
  const { returned, circuitOpen, remaining } = result
  return (
    <Note kind={returned === 0 || remaining + circuitOpen > 0 ? 'warn' : 'good'}>
      <Outcome of={result} verb={verb} />
    </Note>
  )
}

/** Where the messages go, and why the others stay. */
function Outcome({ of: { returned, circuitOpen, queues, skipped }, verb }: { of: Result; verb: string }) {
  return (
    <>
      <p>
        {returned === 0 ? 'No message' : many(returned, 'message')} {verb}
        {queues.map(({ channel, returned }, i) => (
          <span key={channel}>
            {queues.length > 1 && `${i === 0 ? ':' : ','} ${count(returned)}`} to <ChannelLink name={channel} />
          </span>
        ))}
        .
      </p>
      {circuitOpen > 0 && (
        <p>
          Of these, {many(circuitOpen, 'is held as a dead letter', 'are held as dead letters')}, behind an{' '}
          <Link href={address('/dead-letters', { query: { by: 'circuits' } })}>open circuit</Link>.
        </p>
      )}
      {skipped.length > 0 && (
        <Table label="Messages that stay" head={['#Staying', 'Failed in', 'Why']} empty="">
          {skipped.map(({ reason, channel, messages, detail }) => (
            <tr key={`${reason} ${channel}`}>
              <td class="number">{count(messages)}</td>
              <td class="double">
                {channel && reason === 'kept' ? (
                  <Link href={address('/dead-letters', { query: { channel } })} class="name">
                    {channel}
                  </Link>
                ) : (
                  channel && <span class="name">{channel}</span>
                )}
              </td>
              <td class="whole">{detail}</td>
            </tr>
          ))}
        </Table>
      )}
      {skipped.some(({ reason }) => reason === 'not_dead_letter' || reason === 'source_gone') && (
        <p>To name a target queue, use Move on a message's page, or Move all in the list of messages.</p>
      )}
    </>
  )
}
