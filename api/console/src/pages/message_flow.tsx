import { useQuery } from '@tanstack/preact-query'
import { Suspense } from 'preact/compat'
import { useEffect, useRef, useState } from 'preact/hooks'
import { Link } from 'wouter-preact'
import { call, type Refusal, type Schemas } from '../api'
import { count, many, moment, span } from '../format'
import { write } from '../json'
import { Destination, WhyForwarded } from '../ui/forwarded'
import { lazy } from '../ui/lazy'
import { Loading, Note, Refused, Response, Section } from '../ui/page'
import { hasWaited, MessageLink, State, verbOf, Why } from '../ui/value'
import { beginOf, endOf, type Step, stepsOf, unfinished } from './message_flow_steps'

const FlowGraph = lazy(() => import('./message_flow_graph'))

/** A flow is larger if it has more messages than the graph takes. */
type Flow = Omit<Schemas['Flow'], 'nextCursor'> & { larger: boolean }
type Scope = 'all' | 'direct' | 'ancestors' | 'descendants'

const most = 200 // maximum number of messages in the graph

async function readFlow(id: number, scope: Scope, signal: AbortSignal): Promise<Flow> {
  const flow: Schemas['Flow'] = { messageId: id, messages: [], truncated: false }
  do {
    const query = { scope, cursor: flow.nextCursor, limit: most - flow.messages.length }
    const page = await call('get', '/v1/messages/{id}/flow', { path: { id }, query }, { signal })
    flow.messages.push(...page.messages)
    flow.truncated ||= page.truncated
    flow.behind ??= page.behind
    flow.missing ??= page.missing
    flow.omitted ??= page.omitted
    flow.nextCursor = page.nextCursor
  } while (flow.nextCursor && flow.messages.length < most)
  flow.messages.sort((a, b) => a.messageId - b.messageId) // the API orders by causal distance, not by id
  const { nextCursor, ...read } = flow
  return { ...read, larger: !!nextCursor }
}

/** What led to a message and what followed from it. Without causes there is nothing here, because the lineage says all. */
export function MessageFlow({ of: message }: { of: Schemas['StoredMessage'] }) {
  const { messageId: id } = message
  const [scope, setScope] = useState<Scope>('all')
  const flow = useQuery<Flow, Refusal>({
    queryKey: ['flow', id, scope],
    queryFn: ({ signal }) => readFlow(id, scope, signal),
    refetchInterval: ({ state }) => state.error?.status !== 403 && 15_000,
    placeholderData: (earlier) => earlier,
  })
  useEffect(() => {
    flow.refetch({ cancelRefetch: false })
  }, [write(message)])
  if (!flow.data) {
    return flow.error && flow.error.status !== 403 && flow.error.status !== 0 ? <Refused error={flow.error} /> : null
  }
  const { messages, larger, truncated, behind, missing } = flow.data
  if (scope === 'all' && !behind && !flow.isPlaceholderData && !messages.some((m) => m.causedBy || m.foreignCauses)) {
    return null
  }
  const partial = larger || truncated
  const steps = stepsOf(messages, flow.dataUpdatedAt || Date.now(), partial)
  const scopes = (
    <select aria-label="Part of the flow" value={scope} onChange={(e) => setScope(e.currentTarget.value as Scope)}>
      <option value="all">The whole flow</option>
      <option value="direct">What led to it and followed from it</option>
      <option value="ancestors">What led to this message</option>
      <option value="descendants">What followed from it</option>
    </select>
  )
  return (
    <Section title="Flow" actions={scopes}>
      <Response of={flow}>
        {() => (
          <>
            {behind && (
              <Note kind="warn">
                The newest messages of the flow may be missing:{' '}
                {behind === 'transaction'
                  ? 'a transaction that has published is still open.'
                  : 'the projection causes is behind.'}
              </Note>
            )}
            {(larger || (truncated && !behind && !missing)) && (
              <Note>
                These are {count(messages.length)} messages of a larger flow: this one and those nearest to it. Choose a part of
                the flow, or run <code>leat trace {id} --flow</code>.
              </Note>
            )}
            {messages.map(
              ({ messageId, foreignCauses: causes }) =>
                causes && (
                  <Note key={messageId}>
                    The flow began in another log: message <MessageLink id={messageId} /> was caused by{' '}
                    {causes.messageIds.join(', ')} of the log <code>{causes.log}</code>.
                  </Note>
                ),
            )}
            {steps.length > 0 && (
              <>
                <Summary of={steps} partial={partial} />
                <Suspense fallback={<Loading />}>
                  <FlowGraph of={steps} here={id} />
                </Suspense>
                <small>Solid arrows lead to copies, dotted ones from a cause to its effect.</small>
                <Timeline of={steps} here={id} />
              </>
            )}
          </>
        )}
      </Response>
    </Section>
  )
}

function Summary({ of: steps, partial }: { of: Step[]; partial: boolean }) {
  const [failed, ...others] = steps.filter((s) => s.mark === 'failed').map((s) => s.message)
  const slow = steps.find((s) => s.mark === 'slow')
  const open = steps.some((s) => unfinished.includes(s.message.state ?? ''))
  return (
    <p>
      {!partial &&
        `${many(steps.length, 'message')} in ${span((endOf(steps) - beginOf(steps)) / 1000)}${open ? ' so far' : ''}. `}
      {failed && (
        <>
          Message <MessageLink id={failed.messageId} /> failed in <span class="name">{failed.channel}</span>
          {others.length > 0 && `, and so did ${count(others.length)} more`}.{' '}
        </>
      )}
      {slow && (
        <>
          The slowest step is message <MessageLink id={slow.message.messageId} /> in{' '}
          <span class="name">{slow.message.channel}</span>.
        </>
      )}
    </p>
  )
}

/** Says how long a step has waited and was handled. */
function timesOf({ message: { deliveredAt, attempts }, begin, taken, end }: Step): string {
  const waited = end > begin && `waited ${span((taken - begin) / 1000)}`
  const handled = deliveredAt && `took ${span((end - taken) / 1000)}`
  return [waited, handled, attempts > 1 && `${count(attempts)} attempts`].filter(Boolean).join(', ')
}

/** Says why a message has failed and where it went, or who has returned it. */
function Fate({ of: { reason, forwarded, returned, via } }: { of: Schemas['FlowMessage'] }) {
  return (
    <>
      {returned && via === 'redrive' && (
        <div>
          {verbOf(returned)}
          {returned.by && ` by ${returned.by}`} from {returned.from ?? 'an error queue'}
        </div>
      )}
      {forwarded && !hasWaited(forwarded) ? (
        <>
          <WhyForwarded of={forwarded} />
          <div>
            forwarded to <Destination of={forwarded} />
          </div>
        </>
      ) : (
        reason && !forwarded && <Why of={{ reason }} />
      )}
    </>
  )
}

/** Says what a message is, and who has sent it. */
function About({ of: { type, preview, erased, routingKey, publisher } }: { of: Schemas['FlowMessage'] }) {
  const parts = [erased ? 'erased' : type, routingKey && `key ${routingKey}`, publisher && `by ${publisher}`]
  return (
    <small class="about">
      {parts.filter(Boolean).join(', ')} {preview && <code>{preview}</code>}
    </small>
  )
}

/** A bar for each message, on one scale of time. */
function Timeline({ of: steps, here }: { of: Step[]; here: number }) {
  const first = beginOf(steps)
  const whole = Math.max(1, endOf(steps) - first)
  const share = (ms: number) => `${(100 * ms) / whole}%`
  const list = useRef<HTMLOListElement>(null)
  useEffect(() => {
    const row = list.current?.querySelector('[aria-current]')?.closest('li')
    list.current?.scrollTo(0, (row?.offsetTop ?? 0) - list.current.clientHeight / 2)
  }, [here, steps.length])
  return (
    <div class="timeline">
      <ol ref={list} aria-label="Timeline">
        {steps.map((step) => {
          const { messageId, channel, state, cancelled, publishedAt } = step.message
          return (
            <li key={messageId} class={step.mark}>
              <span>
                <Link href={`/messages/${messageId}`} class="name" aria-current={messageId === here ? 'page' : undefined}>
                  {channel}
                </Link>{' '}
                {state && <State of={state} cancelled={cancelled} moved={step.message} />} <small>#{messageId}</small>
              </span>
              <span class="track" title={`Message ${messageId}, from ${moment(publishedAt)}`}>
                <span style={{ width: share(step.begin - first) }} />
                <span class="waited" style={{ width: share(step.taken - step.begin) }} />
                {step.message.deliveredAt && <span class="handled" style={{ width: share(step.end - step.taken) }} />}
              </span>
              <small>
                {step.mark === 'slow' && <strong>slowest: </strong>}
                {timesOf(step)} <Fate of={step.message} />
              </small>
              <About of={step.message} />
            </li>
          )
        })}
      </ol>
      <div class="scale quiet">
        <span>
          <time dateTime={new Date(first).toISOString()}>{moment(new Date(first))}</time>
          <span>+{span(whole / 1000)}</span>
        </span>
        <span>thin: waiting; thick: from the first delivery</span>
      </div>
    </div>
  )
}
