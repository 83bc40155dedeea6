import { Link } from 'wouter-preact'
import { address, call, type Schemas } from '../api'
import { RawJSON } from '../json'
import { faultOf } from '../json_fault'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Command, Field } from '../ui/command'
import type { Form } from '../ui/form'
import { describeMatch } from '../ui/match'
import { Response, Section } from '../ui/page'
import { Plan, planOf } from '../ui/policy'
import { Table } from '../ui/table'
import { ChannelLink } from '../ui/value'

/** The links from and to a channel. */
export function Links({ of: name }: { of: string }) {
  const may = useRights()
  return (
    <Section
      title="Links"
      actions={
        <>
          <Link href={address('/channels', { query: { view: 'graph', around: name } })}>Show in the graph</Link>
          <Declare of={name} />
        </>
      }
    >
      {may('read') || may('configure') ? (
        <LinkTable of={name} />
      ) : (
        <p class="empty">The list of links needs a right on all channels. The graph shows the links between yours.</p>
      )}
    </Section>
  )
}

const rest = 'leat link list shows all.'

function LinkTable({ of: name }: { of: string }) {
  const from = useGet('/v1/links', { query: { source: name, limit: 1000 } }, { every: 30 })
  const to = useGet('/v1/links', { query: { target: name, limit: 1000 } }, { every: 30 })
  return (
    <Response of={from} rest={rest}>
      {(from) => (
        <Response of={to} rest={rest}>
          {(to) => (
            <Table
              label="Links"
              head={['From', 'To', 'Messages', 'Routing key of the copies', 'State', '']}
              empty="No link leads from here or to here. A link copies messages from one channel to another."
            >
              {[...from.links, ...to.links].map((link) => (
                <tr key={link.id}>
                  <td>{link.source === name ? name : <ChannelLink name={link.source} />}</td>
                  <td>{link.target === name ? name : <ChannelLink name={link.target} />}</td>
                  <td>{describeMatch(link.match)}</td>
                  <td>{link.rewriteKey === undefined ? 'that of the message' : <code>{link.rewriteKey || '(empty)'}</code>}</td>
                  <td>{link.enabled ? 'enabled' : <span class="quiet">disabled</span>}</td>
                  <td>
                    <div class="actions">
                      <Change of={link} />
                      <Delete of={link} />
                    </div>
                  </td>
                </tr>
              ))}
            </Table>
          )}
        </Response>
      )}
    </Response>
  )
}

function Change({ of: link }: { of: Schemas['Link'] }) {
  const may = useRights()
  const { source, target, match } = link
  const path = { id: link.id }
  const load = async (signal: AbortSignal) => {
    const { enabled, rewriteKey } = await call('get', '/v1/links/{id}', { path }, { signal })
    return { enabled, rewriteKey: rewriteKey ?? null }
  }
  return (
    <Command
      allowed={may('configure', source) && may('configure', target)}
      label="Change"
      title={`Change the link from ${source} to ${target}`}
      load={load}
      fields={(current) => current}
      edits
      preview={({ changes }) =>
        planOf(changes, async (signal) => {
          const changed = { ...(await load(signal)), ...changes }
          return { links: [{ source, target, match, ...changed, rewriteKey: changed.rewriteKey ?? undefined }] }
        })
      }
      run={async ({ changes }) => {
        await call('patch', '/v1/links/{id}', { path, body: changes })
        return 'The link has changed.'
      }}
    >
      {({ values: { enabled, rewriteKey }, preview, set }) => (
        <>
          <Field name="State" hint="A disabled link copies no messages.">
            <select value={String(enabled)} onChange={(e) => set({ enabled: e.currentTarget.value === 'true' })}>
              <option value="true">enabled</option>
              <option value="false">disabled</option>
            </select>
          </Field>
          <RewriteKey value={rewriteKey} onChange={(rewriteKey) => set({ rewriteKey })} />
          <Plan of={preview} />
        </>
      )}
    </Command>
  )
}

/** Asks for the routing key of copies: null is that of the message. */
function RewriteKey({ value, onChange }: { value: string | null; onChange: (value: string | null) => void }) {
  return (
    <>
      <Field name="Routing key of the copies">
        <select
          value={value === null ? 'same' : 'other'}
          onChange={(e) => onChange(e.currentTarget.value === 'same' ? null : '')}
        >
          <option value="same">that of the message</option>
          <option value="other">another one</option>
        </select>
      </Field>
      {value !== null && (
        <Field name="Other routing key">
          <input value={value} onInput={(e) => onChange(e.currentTarget.value)} />
        </Field>
      )}
    </>
  )
}

function Delete({ of: { id, source, target } }: { of: Schemas['Link'] }) {
  const may = useRights()
  return (
    <Command
      allowed={may('configure', source) && may('configure', target)}
      label="Delete"
      title={`Delete the link from ${source} to ${target}`}
      danger
      run={async () => {
        await call('delete', '/v1/links/{id}', { path: { id } })
        return 'The link is deleted.'
      }}
    >
      <p>
        {target} gets no more copies of the messages of {source} along this link. The copies that it has stay. If the source is an
        exchange, messages that no other link takes will be unroutable, and reach no queue.
      </p>
    </Command>
  )
}

/** The match type that each exchange type requires of its links. Only unmatched is allowed with all types. */
const fixed = { direct: 'exact', fanout: 'all', topic: 'topic', headers: 'headers' } as const

const matches = {
  all: 'all',
  exact: 'with a routing key',
  topic: 'with a routing key like a pattern',
  headers: 'with headers',
  unmatched: 'that no other link takes',
}

const newLink = { from: '', to: '', type: 'all', pattern: '', mode: 'all', headers: '', rewriteKey: null as string | null }

const typeOf = ({ type }: typeof newLink, exchange?: keyof typeof fixed) =>
  (exchange && type !== 'unmatched' ? fixed[exchange] : type) as keyof typeof matches

function specOf({ from, to, pattern, mode, headers, rewriteKey }: typeof newLink, type: keyof typeof matches) {
  const match = {
    type,
    ...((type === 'exact' || type === 'topic') && { pattern }),
    // Invalid JSON is sent as a string, so that the broker reports the validation error.
    ...(type === 'headers' && { mode: mode as 'all', headers: faultOf(headers) ? headers : new RawJSON(headers) }),
  }
  return { source: from, target: to, match, rewriteKey: rewriteKey ?? undefined }
}

function Declare({ of: name }: { of: string }) {
  const may = useRights()
  return (
    <Command
      allowed={may('configure', name)}
      label="Declare a link"
      fields={{ ...newLink, from: name }}
      preview={({ values }) =>
        values.from && values.to
          ? planOf(values, async (signal) => {
              // The plan reports a source that is missing.
              const source = await call('get', '/v1/channels/{name}', { path: { name: values.from } }, { signal }).catch(() => {})
              return { links: [specOf(values, typeOf(values, source?.type))] }
            })
          : undefined
      }
      run={async ({ values, shown }) => {
        await call('put', '/v1/links', { body: shown.configuration.links?.[0] as ReturnType<typeof specOf> })
        return `${values.to} gets copies of the messages of ${values.from} from now on.`
      }}
    >
      {(form) => (
        <>
          <LinkFields {...form} />
          {form.values.from && form.values.to && <Plan creates of={form.preview} />}
        </>
      )}
    </Command>
  )
}

function LinkFields({ values, set, field }: Form<typeof newLink>) {
  const source = useGet('/v1/channels/{name}', { path: { name: values.from } }, { enabled: values.from !== '' })
  const exchange = source.data?.type
  const type = typeOf(values, exchange)
  return (
    <>
      <p>A link copies messages from one channel to another, as part of their publish.</p>
      <div class="facts">
        <Field name="From">
          <input {...field('from')} required />
        </Field>
        <Field name="To">
          <input {...field('to')} required />
        </Field>
        <Field name="Messages">
          <select {...field('type')} value={type}>
            {Object.entries(matches)
              .filter(([match]) => !exchange || match === fixed[exchange] || match === 'unmatched')
              .map(([match, text]) => (
                <option key={match} value={match}>
                  {text}
                </option>
              ))}
          </select>
        </Field>
        {type === 'exact' && (
          <Field name="Routing key">
            <input {...field('pattern')} />
          </Field>
        )}
        {type === 'topic' && (
          <Field name="Pattern" hint="* is one word between dots, # is any number of words: order.#">
            <input {...field('pattern')} />
          </Field>
        )}
        {type === 'headers' && (
          <>
            <Field name="Headers" hint={'JSON: {"region":"eu"}. null is any value.'}>
              <input {...field('headers')} />
            </Field>
            <Field name="A message needs">
              <select {...field('mode')}>
                <option value="all">all of the headers</option>
                <option value="any">any of the headers</option>
              </select>
            </Field>
          </>
        )}
        <RewriteKey value={values.rewriteKey} onChange={(rewriteKey) => set({ rewriteKey })} />
      </div>
    </>
  )
}
