import { call, type Schemas } from '../api'
import { someChannel, useRights } from '../rights'
import { Command, Field, withWarning } from '../ui/command'
import { changesFor, fieldsOf, Plan, PolicyFields, patchOf, planOf } from '../ui/policy'
import { ChannelLink } from '../ui/value'

const kinds: Record<string, Schemas['ChannelSpec']> = {
  'Queue: each message goes to one consumer': { kind: 'queue' },
  'FIFO queue: keeps the order of each routing key': { kind: 'queue', mode: 'fifo' },
  'Stream: every consumer reads all messages': { kind: 'stream' },
  'Topic exchange: copies messages by their routing key': { kind: 'exchange', type: 'topic' },
  'Fanout exchange: copies messages to all its links': { kind: 'exchange', type: 'fanout' },
  'Direct exchange: copies messages with a certain routing key': { kind: 'exchange', type: 'direct' },
  'Headers exchange: copies messages by their headers': { kind: 'exchange', type: 'headers' },
}

const specOf = (kind: string, changes: Partial<Record<string, string>>) => ({
  ...kinds[kind],
  policy: patchOf(changesFor(kinds[kind] ?? {}, changes)),
})

/** Declares a new channel. */
export function Declare() {
  const may = useRights()
  return (
    <Command
      allowed={may('configure', someChannel)}
      label="Declare a channel"
      fields={{ ...fieldsOf(), name: '', kind: Object.keys(kinds)[0] } as Record<string, string>}
      preview={({ values: { name, kind = '' }, changes }) =>
        name ? planOf([name, kind, changes], async () => ({ channels: { [name]: specOf(kind, changes) } })) : undefined
      }
      run={async ({ values: { name = '', kind = '' }, changes }) => {
        const { warning } = await call('put', '/v1/channels/{name}', { path: { name }, body: specOf(kind, changes) })
        return withWarning(
          <>
            <ChannelLink name={name} /> is there.
          </>,
          warning,
        )
      }}
    >
      {({ values: { name, kind = '' }, preview, field }) => (
        <>
          <Field name="Name" hint="Permissions can name channels by the words between dots: orders.new.">
            <input {...field('name')} required autocomplete="off" />
          </Field>
          <Field name="Kind">
            <select {...field('kind')}>
              {Object.keys(kinds).map((text) => (
                <option key={text}>{text}</option>
              ))}
            </select>
          </Field>
          <details>
            <summary>Settings</summary>
            <PolicyFields of={{ kind: kinds[kind]?.kind, mode: kinds[kind]?.mode }} field={field} />
          </details>
          {name && <Plan creates of={preview} />}
        </>
      )}
    </Command>
  )
}
