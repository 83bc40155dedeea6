import { useState } from 'preact/hooks'
import { call, type Schemas } from '../api'
import { someChannel, useRights } from '../rights'
import { Command, Field, withWarning } from '../ui/command'
import { type Changes, changesFor, Plan, PolicyFields, patchOf } from '../ui/policy'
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

/** Declares a new channel. */
export function Declare() {
  const may = useRights()
  const [name, setName] = useState('')
  const [kind, setKind] = useState(Object.keys(kinds)[0] as string)
  const [changes, setChanges] = useState<Changes>({})
  const spec = { ...kinds[kind], policy: patchOf(changesFor(kinds[kind] ?? {}, changes)) }
  return (
    <Command
      allowed={may('configure', someChannel)}
      label="Declare a channel"
      run={async () => {
        const { warning } = await call('put', '/v1/channels/{name}', { path: { name }, body: spec })
        setName('')
        return withWarning(
          <>
            <ChannelLink name={name} /> is there.
          </>,
          warning,
        )
      }}
    >
      <Field name="Name" hint="Permissions can name channels by the words between dots: orders.new.">
        <input value={name} onInput={(e) => setName(e.currentTarget.value)} required autocomplete="off" />
      </Field>
      <Field name="Kind">
        <select value={kind} onChange={(e) => setKind(e.currentTarget.value)}>
          {Object.keys(kinds).map((text) => (
            <option key={text}>{text}</option>
          ))}
        </select>
      </Field>
      <details>
        <summary>Settings</summary>
        <PolicyFields
          of={spec.kind === 'exchange' ? { kind: 'exchange' } : { kind: spec.kind, mode: spec.mode }}
          changes={changes}
          onChange={setChanges}
        />
      </details>
      {name && <Plan of={{ channels: { [name]: spec } }} />}
    </Command>
  )
}
