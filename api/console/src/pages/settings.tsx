import { Link } from 'wouter-preact'
import { address, call, type Schemas } from '../api'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Command, withWarning } from '../ui/command'
import { Note, Response, Section } from '../ui/page'
import { useTime } from '../ui/past'
import { fieldsOf, Plan, Policy, PolicyFields, patchOf, planOf, specOf } from '../ui/policy'
import { differsIn, type Previewed } from '../ui/preview'
import { Links } from './links'
import { Schedules } from './schedules'

/** How a channel treats its messages, and where they come from and go to. */
export default function Settings({ channel }: { channel: Schemas['Channel'] }) {
  const { asOf } = useTime()
  const now = useGet('/v1/channels/{name}', { path: { name: channel.name } }, { enabled: asOf !== undefined })
  return (
    <>
      <Section
        title="Policy"
        actions={
          <>
            <ChangePolicy name={channel.name} />
            <DeleteChannel of={channel} />
          </>
        }
      >
        <Policy of={channel} now={now.data} />
      </Section>
      {asOf ? (
        <Note>
          Links and schedules are known for now only. The{' '}
          <Link href={address('/log', { query: { channel: channel.name, until: asOf } })}>log</Link> has their changes.
        </Note>
      ) : (
        <>
          <Links of={channel.name} />
          <Section title="Schedules">
            <Schedules channel={channel.name} />
          </Section>
        </>
      )}
    </>
  )
}

function ChangePolicy({ name }: { name: string }) {
  const may = useRights()
  const path = { name }
  const load = (signal: AbortSignal) => call('get', '/v1/channels/{name}', { path }, { signal })
  return (
    <Command
      allowed={may('configure', name)}
      label="Change settings"
      load={load}
      fields={({ policy }) => fieldsOf(policy)}
      edits
      preview={({ changes }) =>
        planOf(changes, async (signal) => ({ channels: { [name]: specOf(await load(signal), changes) } }))
      }
      run={async ({ changes }) => {
        const { warning } = await call('patch', '/v1/channels/{name}', { path, body: { policy: patchOf(changes) } })
        return withWarning('The settings hold now.', warning)
      }}
    >
      {({ current, preview, field }) => (
        <>
          <PolicyFields of={current} field={field} />
          <Plan of={preview} />
        </>
      )}
    </Command>
  )
}

function DeleteChannel({ of: channel }: { of: Schemas['Channel'] }) {
  const may = useRights()
  const { name } = channel
  return (
    <Command
      allowed={may('configure', name)}
      label="Delete channel"
      title={`Delete ${name}`}
      danger
      preview={() => ({
        key: name,
        ask: (signal) => call('get', '/v1/channels/{name}/deletion', { path: { name } }, { signal }),
        outgrows: differsIn(({ needsForce, effects }: Schemas['ChannelDeletion']) => [
          needsForce,
          effects.flatMap(({ kind, name }) => (kind === 'messages' ? [] : [kind, name])),
        ]),
        moves: 'The channel is deleted with all messages that it has when you confirm.',
      })}
      run={async ({ shown }) => {
        await call('delete', '/v1/channels/{name}', { path: { name }, query: { force: shown.needsForce } })
        return (
          <>
            {name} is deleted. The log keeps its history. <Link href="/channels">All channels</Link>
          </>
        )
      }}
    >
      {({ preview }) => <Loss of={preview} />}
    </Command>
  )
}

/** What is lost with a channel, and who uses it. */
function Loss({ of: deletion }: { of: Previewed<Schemas['ChannelDeletion']> }) {
  return (
    <Response of={deletion}>
      {({ effects, needsForce }) => (
        <>
          <ul>
            {effects.map(({ detail }, i) => (
              <li key={i}>{detail}</li>
            ))}
          </ul>
          {needsForce && (
            <label>
              <input type="checkbox" required /> Delete it all the same
            </label>
          )}
        </>
      )}
    </Response>
  )
}
