import { useState } from 'preact/hooks'
import { Link } from 'wouter-preact'
import { address, call, type Schemas } from '../api'
import { useGet } from '../live'
import { Command, Field } from '../ui/command'
import { Copy } from '../ui/copy'
import { Note, Page, Response, Section } from '../ui/page'
import { Table } from '../ui/table'
import { Ago } from '../ui/value'

const roles = {
  application: 'do only what its permissions allow',
  monitor: 'get all metrics, as Prometheus does',
  auditor: 'read all messages, the log and the users, and change nothing',
  operator: 'do everything but change users',
  admin: 'do everything',
}
type Role = keyof typeof roles

/** The users of the broker, what they may do, and their tokens. */
export default function UsersPage() {
  const session = useGet('/v1/session', {})
  if (session.data && !['admin', 'auditor'].includes(session.data.role)) {
    return (
      <Page title="Users">
        <p>
          You are {session.data.user}, and may {roles[session.data.role as Role] ?? session.data.role}
          {session.data.permissions.map((p) => `; ${p.rights.join(', ')} on ${p.channels}`)}. Administrators and auditors see the
          other users here.
        </p>
      </Page>
    )
  }
  return session.data ? <Users editable={session.data.role === 'admin'} /> : null
}

function Users({ editable }: { editable: boolean }) {
  const users = useGet('/v1/users', {}, { every: 30 })
  const tokens = useGet('/v1/tokens', {}, { every: 30 })
  return (
    <Page
      title="Users"
      about="Accounts for people and applications. The event log records what they do."
      actions={editable && <Create first={users.data?.users.length === 0} />}
    >
      <Response of={users}>
        {({ users }) => (
          <Table
            label="Users"
            head={['Name', 'Role', 'Permissions', 'Since', '']}
            empty="The broker has no users, so everybody who reaches it may do everything. The first user has to be an administrator."
          >
            {users.map((user) => (
              <tr key={user.name}>
                <td>
                  <Link href={address('/log', { query: { actor: user.name } })} title="What this user did">
                    {user.name}
                  </Link>
                  {user.disabled && <span class="quiet"> disabled</span>}
                </td>
                <td>{user.role}</td>
                <td>{[...permissionLines(user.permissions), ...user.claims.map((c) => `everybody with ${c}`)].join('; ')}</td>
                <td>
                  <Ago at={user.createdAt} />
                </td>
                <td>
                  {editable && (
                    <div class="actions">
                      <NewToken user={user.name} />
                      <Alter user={user} />
                      <Delete user={user.name} />
                    </div>
                  )}
                </td>
              </tr>
            ))}
          </Table>
        )}
      </Response>
      <Section title="Tokens">
        <Response of={tokens}>{({ tokens }) => <Tokens of={tokens.filter((t) => !t.revokedAt)} editable={editable} />}</Response>
      </Section>
    </Page>
  )
}

function Tokens({ of, editable }: { of: Schemas['Token'][]; editable: boolean }) {
  return (
    <Table label="Tokens" head={['User', 'Label', 'Created', 'Last used', 'Expires', '']} empty="No user has a token.">
      {of.map((token) => (
        <tr key={token.id}>
          <td>{token.user}</td>
          <td>{token.label || <code>{token.id}</code>}</td>
          <td>
            <Ago at={token.createdAt} />
          </td>
          <td>{token.lastUsedAt ? <Ago at={token.lastUsedAt} /> : 'never'}</td>
          <td>{token.expiresAt ? <Ago at={token.expiresAt} /> : 'never'}</td>
          <td>
            {editable && (
              <div class="actions">
                <Command
                  allowed
                  label="Revoke"
                  title={`Revoke the token ${token.label || token.id} of ${token.user}`}
                  danger
                  run={async () => {
                    await call('delete', '/v1/tokens/{token}', { path: { token: token.id } })
                    return 'The token is revoked.'
                  }}
                >
                  <p>Requests with it are refused from now on, and its connections end within a second. This cannot be undone.</p>
                </Command>
              </div>
            )}
          </td>
        </tr>
      ))}
    </Table>
  )
}

/** Writes permissions as the command line takes them: publish,consume:orders.# */
const permissionLines = (permissions: Schemas['Permission'][]) => permissions.map((p) => `${p.rights.join(',')}:${p.channels}`)

const readPermissions = (text: string): Schemas['Permission'][] =>
  text
    .split('\n')
    .map((line) => line.trim())
    .filter(Boolean)
    .map((line) => {
      const [rights = '', channels = ''] = line.split(/:(.*)/)
      return { rights: rights.split(',').map((r) => r.trim()), channels }
    })

interface Rights {
  role: Role
  permissions: string
}

function RightsFields({ of, set }: { of: Rights; set: (rights: Rights) => void }) {
  return (
    <>
      <Field name="Role" hint={`May ${roles[of.role]}.`}>
        <select value={of.role} onChange={(e) => set({ ...of, role: e.currentTarget.value as Role })}>
          {Object.keys(roles).map((role) => (
            <option key={role}>{role}</option>
          ))}
        </select>
      </Field>
      <Field
        name="Permissions"
        hint="One a line: the rights configure, publish, consume, cancel, recover or read, a colon, and the channels. * is one word of a name, # any number."
      >
        <textarea
          value={of.permissions}
          placeholder="publish,consume:orders.#"
          onInput={(e) => set({ ...of, permissions: e.currentTarget.value })}
        />
      </Field>
    </>
  )
}

function PasswordField({ name, hint, value, set }: { name: string; hint: string; value: string; set: (value: string) => void }) {
  return (
    <Field name={name} hint={hint}>
      <input
        type="password"
        value={value}
        onInput={(e) => set(e.currentTarget.value)}
        minLength={8}
        autocomplete="new-password"
      />
    </Field>
  )
}

function Create({ first }: { first: boolean }) {
  const [rights, setRights] = useState<Rights>({ role: 'admin', permissions: '' })
  const [name, setName] = useState('')
  const [password, setPassword] = useState('')
  return (
    <Command
      allowed
      label="Create a user"
      run={async () => {
        const body = {
          name,
          password: password || undefined,
          role: rights.role,
          permissions: readPermissions(rights.permissions),
          token: !password,
        }
        const user = await call('post', '/v1/users', { body })
        setPassword('')
        return user.token ? <Secret token={user.token} /> : `${name} can log in now.`
      }}
    >
      {first && (
        <Note kind="warn">This is the first user. From then on, the broker refuses every client that has no credentials.</Note>
      )}
      <Field name="Name">
        <input value={name} onInput={(e) => setName(e.currentTarget.value)} required autocomplete="off" />
      </Field>
      <PasswordField
        name="Password"
        hint="For people. Leave it empty for a program: it gets a token."
        value={password}
        set={setPassword}
      />
      <RightsFields of={rights} set={setRights} />
    </Command>
  )
}

function Alter({ user }: { user: Schemas['User'] }) {
  const [rights, setRights] = useState<Rights>({
    role: user.role as Role,
    permissions: permissionLines(user.permissions).join('\n'),
  })
  const [disabled, setDisabled] = useState(user.disabled)
  const [password, setPassword] = useState('')
  return (
    <Command
      allowed
      label="Change"
      title={`Change ${user.name}`}
      run={async () => {
        await call('patch', '/v1/users/{user}', {
          path: { user: user.name },
          body: { role: rights.role, permissions: readPermissions(rights.permissions), disabled, ...(password && { password }) },
        })
        setPassword('')
        return 'The change counts at once, also for open connections.'
      }}
    >
      <RightsFields of={rights} set={setRights} />
      <PasswordField
        name="New password"
        hint="Leave it empty to keep the present one. A new one ends the sessions of the user."
        value={password}
        set={setPassword}
      />
      <label>
        <input type="checkbox" checked={disabled} onChange={(e) => setDisabled(e.currentTarget.checked)} /> Disabled: the user can
        do nothing
      </label>
    </Command>
  )
}

function Delete({ user }: { user: string }) {
  return (
    <Command
      allowed
      label="Delete"
      title={`Delete ${user}`}
      danger
      run={async () => {
        await call('delete', '/v1/users/{user}', { path: { user } })
        return `${user} is deleted.`
      }}
    >
      <p>Its tokens and sessions end with it. The log keeps what the user did.</p>
    </Command>
  )
}

function NewToken({ user }: { user: string }) {
  const [label, setLabel] = useState('')
  const [days, setDays] = useState('')
  return (
    <Command
      allowed
      label="New token"
      title={`New token for ${user}`}
      run={async () => {
        const body = { label, ttl: days ? `${Number(days) * 24}h` : undefined }
        const token = await call('post', '/v1/users/{user}/tokens', { path: { user }, body })
        return <Secret token={token.token ?? ''} />
      }}
    >
      <Field name="Label" hint="Such as the machine. So you can revoke it alone.">
        <input value={label} onInput={(e) => setLabel(e.currentTarget.value)} />
      </Field>
      <Field name="Expires after, in days" hint="Empty: never.">
        <input type="number" min="1" max="3650" value={days} onInput={(e) => setDays(e.currentTarget.value)} />
      </Field>
    </Command>
  )
}

function Secret({ token }: { token: string }) {
  return (
    <>
      This token is shown only now: <code>{token}</code> <Copy text={token} />
    </>
  )
}
