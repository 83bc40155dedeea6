import { useMutation } from '@tanstack/preact-query'
import { useRef, useState } from 'preact/hooks'
import { useSearchParams } from 'wouter-preact'
import { call, type Refusal } from '../api'
import { moment, span as spell, timeField } from '../format'
import { useGet } from '../live'
import { Field } from './command'
import { type Event, Sentence } from './event'
import { Refused } from './page'
import { withoutCursors } from './paging'
import { Ago } from './value'

/** How far back a page looks, and the steps of its charts in seconds. */
const spans = {
  hour: { text: 'Last hour', seconds: 3600, step: 60 },
  day: { text: 'Last day', seconds: 86400, step: 900 },
  week: { text: 'Last week', seconds: 7 * 86400, step: 7200 },
  month: { text: 'Last 31 days', seconds: 31 * 86400, step: 8 * 3600 },
}

/** The time range of a page, kept in the URL: asOf (absent for the present) and the span. */
export function useTime() {
  const [query, setQuery] = useSearchParams()
  const asOf = query.get('asOf') || undefined
  const span = (Object.keys(spans) as (keyof typeof spans)[]).find((name) => name === query.get('span')) ?? 'hour'
  const set = (name: 'asOf' | 'span' | 'notable', value?: string) =>
    setQuery((q) => {
      value ? q.set(name, value) : q.delete(name)
      return withoutCursors(q)
    })
  return { asOf, span, ...spans[span], set }
}

/** Chooses how far back the page looks. */
export function SpanChoice() {
  const { span, set } = useTime()
  return (
    <select aria-label="How far back" value={span} onChange={(e) => set('span', e.currentTarget.value)}>
      {Object.entries(spans).map(([name, { text }]) => (
        <option key={name} value={name}>
          {text}
        </option>
      ))}
    </select>
  )
}

/** The first moment after a time. The log counts microseconds. */
function after(at: string): string {
  const micros = Number((/\.(\d+)/.exec(at)?.[1] ?? '').padEnd(6, '0').slice(0, 6)) + 1
  const second = new Date((Math.floor(Date.parse(at) / 1000) + Math.floor(micros / 1e6)) * 1000).toISOString()
  return second.replace('000Z', `${String(micros % 1e6).padStart(6, '0')}Z`)
}

/** The kinds of events outside a queue's normal message flow. */
const notable = [
  ...['dead_lettered', 'lease_expired', 'expired', 'discarded', 'purged', 'altered', 'recovered', 'redriven'].map(
    (k) => `message.${k}`,
  ),
  ...['circuit.opened', 'circuit.closed', 'channel.altered'],
].join()

/** Finds an event of a channel, but not in the archive, which cannot show a queue. A page can be empty before the log's end. */
async function find(query: { channel: string; since?: string; until?: string; order: string; kind?: string }) {
  for (let cursor: string | undefined; ;) {
    const input = { query: { ...query, kept: true, limit: 1, payload: false, cursor } }
    const { events, nextCursor } = await call('get', '/v1/events', input)
    if (events[0] || !nextCursor) {
      return events[0]
    }
    cursor = nextCursor
  }
}

type Direction = 'before' | 'after'

/** The point-in-time controls of a queue, with a notice while a past state is shown. */
export function Past({ of: channel }: { of: string }) {
  const { asOf, seconds, set } = useTime()
  const [query] = useSearchParams()
  const [drag, setDrag] = useState<number>() // where the slider is while somebody moves it
  const now = Date.now()
  const ago = asOf ? (now - Date.parse(asOf)) / 1000 : 0
  const shownAgo = drag === undefined ? ago : -drag
  const kind = query.has('notable') ? notable : undefined

  const step = useMutation<Event | undefined, Refusal, Direction>({
    mutationFn: (where) =>
      where === 'before'
        ? find({ channel, kind, until: asOf ?? new Date(now).toISOString(), order: 'desc' })
        : find({ channel, kind, since: after(asOf as string), order: 'asc' }),
  })
  // Pass onSuccess to mutate, so that it does not change the URL after the user has left the page. Stepping past the
  // last event returns to the present.
  const go = (where: Direction) =>
    step.mutate(where, { onSuccess: (event) => (event || where === 'after') && set('asOf', event?.at) })
  const atFirst = step.isSuccess && step.variables === 'before' && !step.data

  return (
    <>
      {asOf && (
        <div class="past">
          <div>
            <span role="status">
              <strong>The past:</strong> {channel} as it was at {moment(asOf)}
            </span>
            , <Ago at={asOf} />
            <LastEvent channel={channel} asOf={asOf} />
          </div>
          <button type="button" onClick={() => set('asOf')}>
            Back to now
          </button>
        </div>
      )}
      <form class="row moment" aria-label="Moment" onSubmit={(e) => e.preventDefault()}>
        <div class="slider">
          <Field name={`Show the queue as of ${shownAgo > 0 ? `${spell(shownAgo)} ago` : 'now'}`}>
            <input
              type="range"
              aria-valuetext={asOf ? `${spell(ago)} ago` : 'now'}
              min={-Math.max(seconds, ago)}
              max="0"
              step="any"
              value={drag ?? -ago}
              onInput={(e) => setDrag(Number(e.currentTarget.value))}
              // Not onChange, which preact/compat turns into onInput, so it would fire on every move.
              onChangeCapture={(e) => {
                const seconds = Number(e.currentTarget.value)
                setDrag(undefined)
                set('asOf', seconds < 0 ? new Date(Date.now() + seconds * 1000).toISOString() : undefined)
              }}
            />
          </Field>
        </div>
        <SpanChoice />
        <ExactTime
          value={drag === undefined ? (asOf ?? new Date(now)) : new Date(now + drag * 1000)}
          onChosen={(at) => set('asOf', at)}
        />
        <div class="row middle">
          <button type="button" disabled={step.isPending} aria-label="Event before" onClick={() => go('before')}>
            ‹ Event
          </button>
          <button type="button" disabled={step.isPending || !asOf} aria-label="Event after" onClick={() => go('after')}>
            Event ›
          </button>
          <label>
            <input
              type="checkbox"
              checked={query.has('notable')}
              onChange={(e) => set('notable', e.currentTarget.checked ? '1' : undefined)}
            />{' '}
            only failures and changes
          </label>
        </div>
      </form>
      {(step.isPending || atFirst) && (
        <p class="loading" role="status">
          {step.isPending ? 'Searching the log…' : 'There is no such event before.'}
        </p>
      )}
      {step.error && <Refused error={step.error} />}
    </>
  )
}

/** A time that counts once it is confirmed or left. While somebody types, every keystroke makes another time, or none. */
function ExactTime({ value, onChosen }: { value: string | Date; onChosen: (at?: string) => void }) {
  const [typed, setTyped] = useState<string>()
  const input = useRef<HTMLInputElement>(null)
  function choose() {
    if (typed && input.current?.validity.valid) {
      onChosen(timeField.read(typed))
      setTyped(undefined)
    }
  }
  return (
    <>
      <Field name="Exact time">
        <input
          ref={input}
          {...timeField.attributes}
          value={typed ?? timeField.write(value)}
          onInput={(e) => setTyped(e.currentTarget.value)}
          onBlur={choose}
        />
      </Field>
      <button type="submit" onClick={choose}>
        Show
      </button>
    </>
  )
}

function LastEvent({ channel, asOf }: { channel: string; asOf: string }) {
  const page = useGet('/v1/events', { query: { channel, until: after(asOf), order: 'desc', limit: 1, payload: false } })
  const event = page.data?.events[0]
  return event && !page.isPlaceholderData ? (
    <div>
      Last event: <Sentence of={event} />
    </div>
  ) : null
}
