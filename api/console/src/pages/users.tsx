import { Link } from 'wouter-preact'
import { address, call, type Schemas } from '../api'
import { useGet } from '../live'
import { Command, Field } from '../ui/command'
import { Secret } from '../ui/dialog'
import type { Form } from '../ui/form'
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
      actions={editable && <Create />}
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
                <td class="lead">
                  <Link href={address('/log', { query: { actor: user.name } })} title="What this user did">
                    {user.name}
                  </Link>
                  {user.disabled && <span class="quiet"> disabled</span>}
                </td>
                <td>{user.role}</td>
                <td class="double">
                  {[...permissionLines(user.permissions), ...user.claims.map((c) => `everybody with ${c}`)].map((line) => (
                    <div key={line}>{line}</div>
                  ))}
                </td>
                <td>
                  <Ago at={user.createdAt} />
                </td>
                <td class="whole">
                  {editable && (
                    <div class="actions">
                      <NewToken user={user.name} />
                      <Alter user={user.name} />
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
          <td class="lead">{token.user}</td>
          <td class="whole">{token.label || <code>{token.id}</code>}</td>
          <td>
            <Ago at={token.createdAt} />
          </td>
          <td>{token.lastUsedAt ? <Ago at={token.lastUsedAt} /> : 'never'}</td>
          <td>
            {token.expiresAt && Date.parse(token.expiresAt) <= Date.now() && <span class="state dead">expired</span>}{' '}
            {token.expiresAt ? <Ago at={token.expiresAt} /> : 'never'}
          </td>
          <td class="whole">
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

/** Where a further permission begins in a line. A pattern may contain spaces, commas and colons, so these end it only before a right. */
const nextPermission = /(?<=:.*)(?:;\s*(?=[\w, ]+:|$)|[,\s]+(?=(?:(?:configure|publish|consume|cancel|recover|read)[, ]*)+:))/

function splitLine(line: string): string[] {
  const next = nextPermission.exec(line)
  return next ? [line.slice(0, next.index), ...splitLine(line.slice(next.index + next[0].length))] : [line]
}

/** Reads permissions from their lines, or from a list in one line. Those that the user has already are never split. */
const readPermissions = (text: string, present: Schemas['Permission'][] = []): Schemas['Permission'][] =>
  text
    .split('\n')
    .flatMap((line) => (permissionLines(present).includes(line) ? line : splitLine(line.trim())))
    .filter(Boolean)
    .map((line) => {
      const [rights = '', channels = ''] = line.split(/:(.*)/)
      return { rights: rights.split(',').map((r) => r.trim()), channels: channels.trim() }
    })

interface Account {
  role: Role
  permissions: string
  password: string
}

type AccountForm = Pick<Form<Account>, 'values' | 'field'>

function RightsFields({ values, field }: AccountForm) {
  return (
    <>
      <Field name="Role" hint={`May ${roles[values.role]}.`}>
        <select {...field('role')}>
          {Object.keys(roles).map((role) => (
            <option key={role}>{role}</option>
          ))}
        </select>
      </Field>
      <Field
        name="Permissions"
        hint="One on each line: the rights configure, publish, consume, cancel, recover or read, a colon, and the channels. * is one word of a name, # any number."
      >
        <textarea {...field('permissions')} placeholder="publish,consume:orders.#" />
      </Field>
    </>
  )
}

function PasswordField({ name, hint, field }: { name: string; hint: string } & AccountForm) {
  return (
    <Field name={name} hint={hint}>
      <input type="password" {...field('password')} minLength={8} autocomplete="new-password" />
    </Field>
  )
}

/** A new user gets the least role. Only the first has to be an administrator. */
function Create() {
  return (
    <Command
      allowed
      label="Create a user"
      load={async (signal) => ({ first: (await call('get', '/v1/session', {}, { signal })).user === '' })}
      fields={({ first }) => ({ name: '', password: '', role: (first ? 'admin' : 'application') as Role, permissions: '' })}
      run={async ({ current, values: { name, password, role, permissions } }) => {
        const body = { name, password: password || undefined, role, permissions: readPermissions(permissions), token: !password }
        const { token } = await call('post', '/v1/users', { body })
        return token ? (
          <Secret token={token}>
            {current.first && <p>Keep it safe before you close this. It is the only way to log in.</p>}
          </Secret>
        ) : (
          `${name} can log in now.`
        )
      }}
    >
      {(form) => (
        <>
          {form.current.first && (
            <Note kind="warn">
              This is the first user. From then on, the broker refuses every client that has no credentials.
            </Note>
          )}
          <Field name="Name">
            <input {...form.field('name')} required autocomplete="off" />
          </Field>
          <PasswordField name="Password" hint="For people. Leave it empty for a program: it gets a token." {...form} />
          <RightsFields {...form} />
        </>
      )}
    </Command>
  )
}

function Alter({ user }: { user: string }) {
  const path = { user }
  return (
    <Command
      allowed
      label="Change"
      title={`Change ${user}`}
      load={(signal) => call('get', '/v1/users/{user}', { path }, { signal })}
      fields={({ role, permissions, disabled }) => ({
        role: role as Role,
        permissions: permissionLines(permissions).join('\n'),
        password: '',
        disabled,
      })}
      edits
      run={async ({ current, changes: { permissions, ...others } }) => {
        const body = {
          ...others,
          permissions: permissions === undefined ? undefined : readPermissions(permissions, current.permissions),
        }
        await call('patch', '/v1/users/{user}', { path, body })
        return 'The change counts at once, also for open connections.'
      }}
    >
      {(form) => (
        <>
          <RightsFields {...form} />
          <PasswordField
            name="New password"
            hint="Leave it empty to keep the present one. A new one ends the sessions of the user."
            {...form}
          />
          <label>
            <input type="checkbox" {...form.box('disabled')} /> Disabled: the user can do nothing
          </label>
        </>
      )}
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
  return (
    <Command
      allowed
      label="New token"
      title={`New token for ${user}`}
      fields={{ label: '', days: '' }}
      once={() => true}
      run={async ({ values: { label, days } }) => {
        const body = { label, ttl: days ? `${Number(days) * 24}h` : undefined }
        const token = await call('post', '/v1/users/{user}/tokens', { path: { user }, body })
        return <Secret token={token.token ?? ''} />
      }}
    >
      {({ field }) => (
        <>
          <Field name="Label" hint="Such as the machine that uses it, so that you know which token to revoke.">
            <input {...field('label')} />
          </Field>
          <Field name="Expires after, in days" hint="Empty: never.">
            <input type="number" min="1" max="3650" {...field('days')} />
          </Field>
        </>
      )}
    </Command>
  )
}
