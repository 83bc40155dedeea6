import { useQuery } from '@tanstack/preact-query'
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { useSearchParams } from 'wouter-preact'
import { call, type Refusal, type Schemas } from '../api'
import { bytes, count, many, moment } from '../format'
import { useGet } from '../live'
import { someChannel, useRights } from '../rights'
import { Command, withWarning } from '../ui/command'
import type { Run } from '../ui/dialog'
import { Filter, Filters } from '../ui/filters'
import { Note, Page, Response, Section } from '../ui/page'
import type { Preview } from '../ui/preview'
import { inSteps } from '../ui/progress'
import { Table } from '../ui/table'
import { Ago, ChannelLink, KeyName, MessageLink } from '../ui/value'

const newerChoices = ['include', 'skip'] as const

/** Republishes a channel's past messages, after a dry run that counts them. */
export default function Republish() {
  const may = useRights()
  const [query] = useSearchParams()
  const fields = Object.fromEntries([...query].filter(([, value]) => value !== '')) // an empty field does not narrow the range
  const { source, target, since, until, key, rate, ackedBy, ids, again, recalled, links, newer } = fields
  const channel = useGet('/v1/channels/{name}', { path: { name: target ?? '' } }, { enabled: !!target })
  const isRecall = !!ackedBy || !!ids || again === 'yes'
  const canKeep = isRecall && channel.data?.kind !== 'exchange' // an exchange keeps no messages
  const isOwnQueue = isRecall && source === target && channel.data?.kind === 'queue'
  const keepsOrder = isOwnQueue && channel.data?.mode === 'fifo'
  const request = {
    since,
    until,
    key,
    rate: Number(rate) || undefined,
    ackedBy,
    ids: ids === undefined ? undefined : (ids.match(/\d+/g) ?? []).map(Number),
    again: again ? again === 'yes' : undefined,
    skipRecalled: isRecall ? recalled !== 'include' : undefined,
    skipLinks: canKeep ? links !== 'follow' : undefined,
    newer: keepsOrder ? newerChoices.find((choice) => choice === newer) : undefined,
  }
  const [times, setTimes] = useState(0) // incremented to renew the preview of the same request
  const plan = source && target && channel.isFetched && (
    <Plan key={`${query} ${times}`} of={{ source, target, ...request }} times={times} />
  )
  return (
    <Page
      title="Republish"
      about="Replay the past messages of a channel, acked or not: to test a consumer, or to recall what a broken one has processed."
    >
      {may('recover', someChannel) && (
        <Section title="New republish">
          <p class="quiet">To undo a purge, use the tab Purged of its queue.</p>
          <Filters label="Preview" result={plan} onSubmit={() => setTimes(times + 1)}>
            <div class="fields wide">
              <Filter name="source" label="Source" placeholder="orders" required />
              <Filter name="target" label="Target" placeholder="orders-check" required />
              <Filter name="ackedBy" label="Acked by" placeholder="anyone, or billing-v42@*" />
              <Filter name="ids" label="Message ids" placeholder="all, or 12, 15" pattern="[\d\s,]*" />
              <Filter name="since" label={ackedBy ? 'Acked since' : 'Published since'} type="datetime-local" />
              <Filter name="until" label="Until" type="datetime-local" />
              <Filter name="key" label="Routing keys" placeholder="all, or orders.#" />
              <Filter name="rate" label="Rate per second" type="number" placeholder="no limit" />
              <Filter name="again" label="Inboxes">
                <option value="">process them again in a recall</option>
                <option value="yes">process them again</option>
                <option value="no">skip processed messages</option>
              </Filter>
              {isRecall && (
                <Filter name="recalled" label="Messages recalled before">
                  <option value="">leave them out</option>
                  <option value="include">run them once more</option>
                </Filter>
              )}
              {canKeep && (
                <Filter name="links" label="Linked channels">
                  <option value="">get no copies</option>
                  <option value="follow">get copies too</option>
                </Filter>
              )}
              {keepsOrder && (
                <Filter name="newer" label="Newer messages of their keys">
                  <option value="">not chosen</option>
                  <option value="include">run them again too, in order</option>
                  <option value="skip">run only the selection</option>
                </Filter>
              )}
            </div>
          </Filters>
        </Section>
      )}
      {may('read') && <List />}
    </Page>
  )
}

const listed = 20 // messages in the preview of a recall

/** Shows what a republish would do, and then does it. */
function Plan({ of: body, times }: { of: Schemas['RepublishRequest']; times: number }) {
  const may = useRights()
  const plan = useQuery<Schemas['Republish'], Refusal>({
    queryKey: ['/v1/republishes', body, times],
    queryFn: ({ signal }) => call('post', '/v1/republishes', { body: { ...body, dryRun: true, limit: listed } }, { signal }),
    staleTime: Number.POSITIVE_INFINITY,
    gcTime: 0,
  })
  const [begun, setBegun] = useState<number>() // the ID of the republish that this plan has started, until that finishes
  return (
    <Response of={plan}>
      {(shown) => (
        <>
          <Note>
            <Summary of={shown} />
            <Command
              allowed={may('recover', body.source)}
              label={shown.again ? 'Start the recall' : 'Start the republish'}
              disabled={lacksChoice(shown)}
              over={shown.messages === 0}
              stoppable
              preview={() => previewOf(body, shown, !!begun)}
              once={() => !begun}
              run={async ({ shown: { to, messages: all }, ...run }) => {
                const done = (soFar: Schemas['Republish']) => {
                  setBegun(soFar.id)
                  return soFar.messages
                }
                const result = await (begun
                  ? resume(begun, run, all)
                  : inSteps('/v1/republishes', { body: { ...body, to } }, run, { ...steps, all, done }))
                setBegun(undefined)
                return resultOf(result)
              }}
            >
              {({ preview }) => (
                <>
                  <Response of={preview}>{(plan) => <Confirmation of={plan} />}</Response>
                  {begun && <p>It has begun. If it is interrupted, this dialog continues it, and repeats no message.</p>}
                </>
              )}
            </Command>
          </Note>
          <Warnings of={shown} />
          {shown.preview && shown.messages > 0 && <Selection of={shown.preview} source={body.source} total={shown.messages} />}
        </>
      )}
    </Response>
  )
}

/** Keeps the range of a plan. A recall can still grow within it, as it leaves out the messages that wait in its target. */
function previewOf(
  body: Schemas['RepublishRequest'],
  first: Schemas['Republish'],
  begun: boolean,
): Preview<Schemas['Republish']> {
  const canGrow = !!first.waiting && !begun
  return {
    key: body,
    ask: async (signal, earlier) =>
      earlier && canGrow
        ? call('post', '/v1/republishes', { body: { ...body, to: earlier.to, dryRun: true, limit: listed } }, { signal })
        : (earlier ?? first),
    outgrows: (now, shown) => (now.waiting ?? 0) < (shown.waiting ?? 0),
  }
}

const steps = {
  done: ({ messages }: Schemas['Republish']) => messages,
  words: (n: number) => `${many(n, 'message was', 'messages were')} republished`,
}

const resume = (id: number | undefined, run: Pick<Run<object>, 'progress' | 'signal'>, all?: number) =>
  inSteps('/v1/republishes/{id}/resume', { path: { id: id as number } }, run, { ...steps, all })

/** Reports whether copies overtake newer messages of their FIFO keys, although nobody has chosen that. */
const lacksChoice = ({ newer, newerMessages }: Schemas['Republish']) => !!newerMessages && !newer

function Summary({ of }: { of: Schemas['Republish'] }) {
  const { source, target, messages, copies } = of
  const reasons = leftOut(of)
  return (
    <>
      <p>
        {many(messages, 'message')} ({bytes(of.bytes)}) of {source} would be published into {target}
        {copies !== messages && `, and links would make ${many(copies, 'message')} of them`}.
      </p>
      {of.newer === 'include' && !!of.newerMessages && (
        <p>That includes {many(of.newerMessages, 'newer message')} of the selected keys.</p>
      )}
      {reasons.length > 0 && (
        <ul aria-label="Left out">
          {reasons.map((reason) => (
            <li key={reason}>{reason}</li>
          ))}
        </ul>
      )}
    </>
  )
}

/** Says how many of the selected messages are left out, in a sentence for each reason. */
function leftOut({ target, waiting, superseded, recalled, skipRecalled, gone, unroutable }: Schemas['Republish']): string[] {
  const reasons: [number | undefined, string][] = [
    [waiting, `still waiting in ${target}`],
    [skipRecalled ? recalled : 0, 'recalled before'],
    [superseded, 'a later run is selected too'],
    [gone, 'the payload is gone from the log'],
    [unroutable, 'no link matches'],
  ]
  return reasons.flatMap(([n, reason]) => (n ? `${count(n)} left out: ${reason}.` : []))
}

function resultOf(done: Schemas['Republish']): ComponentChildren {
  const result = [`${many(done.messages, 'message')} republished.`, ...leftOut(done)].join(' ')
  const held =
    done.dead > 0 ? `${many(done.dead, 'copy was', 'copies were')} dead-lettered at once, behind an open circuit.` : undefined
  const overtaken =
    lacksChoice(done) &&
    `The copies have overtaken ${many(done.newerMessages ?? 0, 'newer message')} that came meanwhile. ` +
      'To restore the order, run the selection once more, with the newer messages.'
  return withWarning(result, [held, overtaken].filter(Boolean).join(' '))
}

/** The consequences that nobody should overlook. */
function Warnings({ of }: { of: Schemas['Republish'] }) {
  const { recalled, skipRecalled, goneUntil, dead, preview, warning, newer, newerMessages } = of
  const warnings = [
    warning,
    newer !== 'include' &&
      newerMessages &&
      `The copies would be processed after ${many(newerMessages, 'newer message')} of their keys.` +
        (newer ? '' : ' Choose above whether to run those again too.'),
    !skipRecalled && recalled && `${many(recalled, 'message was', 'messages were')} recalled before, and would run once more.`,
    goneUntil &&
      `The log lacks a part of the period before ${moment(goneUntil)}. Its messages are neither counted nor republished.`,
    dead && `${many(dead, 'copy', 'copies')} would be dead-lettered at once, behind an open circuit.`,
    ...(preview?.destinations ?? []).map(
      ({ channel, full }) => full && `${channel} lacks room for all copies. ${whenFull[full]}`,
    ),
  ]
  return (
    <>
      {warnings.filter(Boolean).map((warning) => (
        <Note key={warning} kind="warn">
          {warning}
        </Note>
      ))}
    </>
  )
}

const whenFull = {
  wait: 'The recall goes on only as its consumers make room. If they make none, it stops, and you can resume it.',
  reject: 'It goes over its limit, and rejects publishes until its consumers have made room.',
}

function Confirmation({ of }: { of: Schemas['Republish'] }) {
  const others = of.preview?.destinations.filter(({ channel, copies }) => channel !== of.target && copies > 0) ?? []
  return (
    <>
      <p>
        {of.target} gets {many(of.messages, 'new message')}, {of.rate > 0 ? `${count(of.rate)} per second` : 'with no rate limit'}
        . Its consumers will process them like any other. Keep this page open: if you close it, the republish stops, and you can
        resume it below.
      </p>
      {others.length > 0 && <p>Copies also go to {others.map(({ channel }) => channel ?? hidden).join(', ')}.</p>}
      {!of.preview && of.source === of.target && (
        <p>This copies every message of the range, also those that are done or still waiting.</p>
      )}
      {of.again && <p>A recall does not undo what the first run of these messages has done.</p>}
      <Warnings of={of} />
    </>
  )
}

const hidden = 'channels that you may not read'

interface SelectionProps {
  of: Schemas['RecallPreview']
  source: string
  total: number
}

/** Where a recall's copies go, the first messages that it selects, and what all of them have caused. */
function Selection({ of: { destinations, messages, effects, behind }, source, total }: SelectionProps) {
  return (
    <>
      <Table label="Destinations" head={['Copies go to', '#Copies', '#Linked copies left out', 'Room']} empty="">
        {destinations.map((d) => (
          <tr key={d.channel}>
            <td>{d.channel ? <ChannelLink name={d.channel} /> : hidden}</td>
            <td class="number">{count(d.copies)}</td>
            <td class="number">{d.waiting ? count(d.waiting) : ''}</td>
            <td>{d.channel && (d.full ? 'not enough' : 'enough')}</td>
          </tr>
        ))}
      </Table>
      <Table label="Selected messages" head={['Message', 'Routing key', 'Acked by', 'Acked']} empty="">
        {messages.map((m) => (
          <tr key={m.messageId}>
            <td>
              <MessageLink id={m.messageId} channel={source} /> {m.recalled && <small>recalled before</small>}
              {m.newer && <small>newer</small>}
            </td>
            <td>
              <KeyName of={m.routingKey} />
            </td>
            <td>{m.ackedBy}</td>
            <td>{m.ackedAt && <Ago at={m.ackedAt} />}</td>
          </tr>
        ))}
      </Table>
      {total > messages.length && <p class="quiet">And {count(total - messages.length)} more.</p>}
      <Table label="Effects" head={['Effects in', '#Messages']} empty="No message names them as its cause.">
        {effects.map((e) => (
          <tr key={e.channel}>
            <td>{e.channel ? <ChannelLink name={e.channel} /> : hidden}</td>
            <td class="number">{count(e.messages)}</td>
          </tr>
        ))}
      </Table>
      {behind && (
        <Note kind="warn">
          The newest effects are not counted:{' '}
          {behind === 'transaction' ? 'a transaction that has published is still open.' : 'the projection causes is behind.'}
        </Note>
      )}
    </>
  )
}

function List() {
  const may = useRights()
  const [query] = useSearchParams()
  const replays = useGet('/v1/republishes', { query: { cursor: query.get('cursor') ?? undefined } }, { every: 2 })
  return (
    <Section title="Earlier republishes">
      <Response of={replays} paged>
        {({ republishes }) => (
          <Table
            label="Republishes"
            head={['Source', 'Target', '#Messages', 'Progress', 'Started', '']}
            empty="There was none yet."
          >
            {republishes.map((r) => (
              <tr key={r.id}>
                <td>
                  <ChannelLink name={r.source} />
                </td>
                <td>
                  <ChannelLink name={r.target} />
                </td>
                <td class="number">{count(r.messages)}</td>
                <td>
                  {r.finished ? (
                    'finished'
                  ) : r.stalled ? (
                    <>
                      stopped or waiting{' '}
                      <small>
                        last progress <Ago at={r.changedAt} />
                      </small>
                    </>
                  ) : (
                    'running'
                  )}
                </td>
                <td>
                  <Ago at={r.startedAt} />
                </td>
                <td>
                  {!r.finished && (
                    <Command
                      allowed={may('recover', r.source) && (r.source === r.target || may('publish', r.target))}
                      label="Resume"
                      title={`Resume the republish of ${r.source}`}
                      stoppable
                      run={async (run) => resultOf(await resume(r.id, run))}
                    >
                      <p>
                        It goes on where it stopped. No message is missed or repeated. If it still runs elsewhere, that run stops,
                        and you can stop this one here.
                      </p>
                    </Command>
                  )}
                </td>
              </tr>
            ))}
          </Table>
        )}
      </Response>
    </Section>
  )
}
