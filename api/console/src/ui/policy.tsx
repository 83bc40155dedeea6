import { milliseconds } from '../../../client/typescript/src/duration'
import { call, type Refusal, type Schemas } from '../api'
import { bytes } from '../format'
import { write as writeJSON } from '../json'
import { Field } from './command'
import type { Form } from './form'
import { Note, Response } from './page'
import { differsIn, type Preview, type Previewed } from './preview'
import { Facts, Table } from './table'
import { Taken } from './taken'
import { ChannelLink } from './value'

/** The schemas of all settings by their path, such as retry.jitter. vite.config.ts takes them from the API. */
declare const SETTINGS: Record<
  string,
  { description: string; type: string; enum?: string[]; 'x-topic': string; 'x-channels': string[] }
>

type Kind = Pick<Schemas['ChannelSpec'], 'kind' | 'mode'>

/** The paths of the settings that a channel has, by topic. */
function topicsOf({ kind = 'queue', mode = kind === 'queue' ? 'standard' : undefined }: Kind): [string, string[]][] {
  const topics: Record<string, string[]> = {
    Publishing: [],
    Delivery: [],
    Failures: [],
    'Dead letters': [],
    Circuits: [],
    Limits: [],
  }
  for (const [path, { 'x-topic': topic, 'x-channels': channels }] of Object.entries(SETTINGS)) {
    if (topic && channels.some((of) => of === kind || of === mode)) {
      topics[topic] = [...(topics[topic] ?? []), path]
    }
  }
  return Object.entries(topics).filter(([, paths]) => paths.length > 0)
}

/** Writes the path of a setting as words: retry.baseDelay is "Retry base delay". */
function words(path: string): string {
  const text = path.replace(/\.|(?=[A-Z])/g, ' ').toLowerCase()
  return text.charAt(0).toUpperCase() + text.slice(1)
}

function settingOf(policy: object | undefined, path: string): unknown {
  return path.split('.').reduce<unknown>((part, name) => (part as Record<string, unknown> | undefined)?.[name], policy)
}

/** Writes a value in words. The description of a setting says what 0 means: "default 0s: for ever". */
function say(path: string, value: unknown): string {
  const { description } = SETTINGS[path] as (typeof SETTINGS)[string]
  if (value === undefined || value === 0 || value === '0s' || value === '' || (Array.isArray(value) && value.length === 0)) {
    return /(?:0s|0|""|none): ([^;.]+)/.exec(description)?.[1] ?? (value === 0 || value === '0s' ? String(value) : 'none')
  }
  if (typeof value === 'boolean') {
    return value ? 'yes' : 'no'
  }
  if (typeof value === 'number') {
    return path.endsWith('bytes') ? bytes(value) : `${value.toLocaleString('en')}${path.endsWith('Rate') ? '/s' : ''}`
  }
  return Array.isArray(value) ? value.join(', ') : duration(String(value))
}

/** Writes 1h30m0s as 1 h 30 min, and leaves other text alone. */
const duration = (text: string) =>
  /^([\d.]+(h|m|s|ms|µs|ns))+$/.test(text)
    ? text.replace(/(?<=[hm])0[ms]/g, '').replace(/(?<=\d)[a-zµ]+/g, (unit) => ` ${unit === 'm' ? 'min' : unit} `)
    : text

/** A setting with its values before and after a change. Where rounding would hide the change, they are exact. */
export function SettingChange({ of: { setting, from, to } }: { of: Schemas['SettingChange'] }) {
  const path = setting.replace(/^policy\./, '')
  const inWords = (value: unknown): string =>
    value === undefined ? 'none' : path in SETTINGS ? say(path, value) : typeof value === 'string' ? value : writeJSON(value)
  const text = from !== undefined && to !== undefined && inWords(from) === inWords(to) ? writeJSON : inWords
  return (
    <div class="change">
      <span class="quiet">{words(path)}:</span> {from !== undefined && `${text(from)} → `}
      {text(to)}
    </div>
  )
}

/** A channel's settings in words. In a point-in-time view, now holds the current settings. */
export function Policy({ of, now }: { of: Schemas['Channel']; now?: Schemas['Channel'] }) {
  const value = (path: string) => {
    const then = settingOf(of.policy, path)
    const text = say(path, then)
    const later = now ? say(path, settingOf(now.policy, path)) : text
    return (
      <>
        {path === 'deadLetterTo' && then ? <ChannelLink name={text} /> : text}
        {later !== text && <small> now {later}</small>}
      </>
    )
  }
  return (
    <div class="cards">
      {topicsOf(of).map(([topic, paths]) => (
        <div key={topic} class="card">
          <h3>{topic}</h3>
          <Facts of={Object.fromEntries(paths.map((path) => [words(path), value(path)]))} />
        </div>
      ))}
    </div>
  )
}

/** The texts of a form's fields, by the paths of the settings. */
type Texts = Record<string, string>

/** Those that somebody has changed. */
type Changes = Partial<Texts>

/** The fields with which a form for a policy begins. */
export const fieldsOf = (policy?: Schemas['Policy']): Texts =>
  Object.fromEntries(Object.keys(SETTINGS).map((path) => [path, write(settingOf(policy, path))]))

/** Fields for the settings of a channel, or of a new one: then an empty field is the default. */
export function PolicyFields({ of, field }: { of: Kind & { policy?: Schemas['Policy'] }; field: Form<Texts>['field'] }) {
  return topicsOf(of).map(([topic, paths]) => (
    <fieldset key={topic}>
      <legend>{topic}</legend>
      <div class="facts">
        {paths.map((path) => {
          const {
            description,
            type,
            enum: choices = type === 'boolean' ? ['true', 'false'] : undefined,
          } = SETTINGS[path] as (typeof SETTINGS)[string]
          return (
            <Field key={path} name={words(path)} hint={description}>
              {choices ? (
                <select {...field(path)}>
                  {!of.policy && <option value="">default</option>}
                  {choices.map((choice) => (
                    <option key={choice} value={choice}>
                      {choice === 'true' ? 'yes' : choice === 'false' ? 'no' : choice}
                    </option>
                  ))}
                </select>
              ) : (
                <input
                  {...field(path)}
                  placeholder={of.policy ? '' : 'default'}
                  inputMode={type === 'number' || type === 'integer' ? 'decimal' : undefined}
                />
              )}
            </Field>
          )
        })}
      </div>
    </fieldset>
  ))
}

const write = (value: unknown) => (value === undefined ? '' : Array.isArray(value) ? value.join(', ') : String(value))

/** Leaves out the changes of settings that a kind of channel lacks, since its form does not show them. */
export function changesFor(kind: Kind, changes: Changes): Changes {
  const paths = topicsOf(kind).flatMap(([, paths]) => paths)
  return Object.fromEntries(Object.entries(changes).filter(([path]) => paths.includes(path)))
}

/** Converts the form's changes to a patch. Invalid numbers are sent as text, so that the broker reports the error. */
export function patchOf(changes: Changes): Schemas['PolicyPatch'] {
  const patch: Record<string, unknown> = {}
  for (const [path, text = ''] of Object.entries(changes)) {
    const names = path.split('.')
    const last = names.pop() as string
    let part = patch
    for (const name of names) {
      part[name] ??= {}
      part = part[name] as Record<string, unknown>
    }
    // The form shows an unset expectedWait as an empty field, so emptying the field unsets it.
    part[last] = read(text.trim() || (path === 'expectedWait' ? '0s' : ''), SETTINGS[path]?.type)
  }
  return patch
}

function read(text: string, type?: string): unknown {
  switch (type) {
    case 'boolean':
      return text === 'true'
    case 'array':
      return text.split(',').flatMap((item) => item.trim() || [])
    case 'number':
    case 'integer':
      return text === '' || Number.isNaN(Number(text)) ? text : Number(text)
    default:
      return text
  }
}

/** Adds what the broker changes by itself: a base delay that comes alone raises a lower maximum. */
function withRaisedMaxDelay(policy: object | undefined, changes: Changes): Changes {
  const base = changes['retry.baseDelay'] ?? ''
  return milliseconds(base) > milliseconds(write(settingOf(policy, 'retry.maxDelay')))
    ? { 'retry.maxDelay': base, ...changes }
    : changes
}

/** The declaration of a channel with changed settings. */
export function specOf({ kind, mode, type, policy }: Schemas['Channel'], changes: Changes): Schemas['ChannelSpec'] {
  const merge = (old: unknown, change: unknown) =>
    typeof change === 'object' && !Array.isArray(change) ? { ...(old as object), ...change } : change
  const patch = patchOf(withRaisedMaxDelay(policy, changes))
  const changed = Object.entries(patch).map(([name, change]) => [name, merge(settingOf(policy, name), change)])
  return { kind, mode, type, policy: { ...policy, ...Object.fromEntries(changed) } }
}

/** What the broker would do with a configuration. Without changes, the user may not see that. */
export interface Planned {
  configuration: Schemas['Configuration']
  changes?: Schemas['Plan']['changes']
}

/**
 * Previews a configuration, which build returns for the input of a form. Everything else that is declared stays as it is.
 * For the changes of a form, it has them on top of the present state, which others may have changed too.
 */
export function planOf(key: unknown, build: (signal: AbortSignal) => Promise<Schemas['Configuration']>): Preview<Planned> {
  return {
    key,
    ask: async (signal) => {
      const configuration = await build(signal)
      try {
        const { changes } = await call('post', '/v1/config/plan', { body: configuration }, { signal })
        return { configuration, changes: changes.filter(({ action }) => action !== 'keep') }
      } catch (fault) {
        if ((fault as Refusal).status !== 403) {
          throw fault
        }
        return { configuration } // a user may have the right to a change and not to its plan
      }
    },
    outgrows: differsIn(({ changes }: Planned) =>
      changes?.map(({ action, name, settings, refused }) => [
        action,
        name,
        settings,
        [refused ?? []].flat().map(({ code }) => code),
      ]),
    ),
  }
}

/** Shows a plan. With creates, the command is a declaration, which changes nothing that exists. */
export function Plan({ of: plan, creates }: { of: Previewed<Planned>; creates?: boolean }) {
  const changes = (!plan.error && plan.data?.changes) || []
  const existing = creates && changes.find(({ action }) => action !== 'create')
  if (existing) {
    return (
      <Taken>
        The {existing.kind} <code>{existing.name}</code> exists. You can change it in the channel's settings.
      </Taken>
    )
  }
  const faults = plan.error?.problem?.errors ?? changes.flatMap((change) => change.refused ?? [])
  const settings = changes.flatMap((change) => change.settings ?? [])
  return (
    <section class="preview" aria-label="Preview" aria-live="polite">
      {changes
        .filter(({ warning }) => warning)
        .map(({ name, warning }) => (
          <Note key={name} kind="warn">
            {warning}
          </Note>
        ))}
      {faults.length > 0 ? (
        <Note kind="bad">
          {faults.map(({ field, detail, code }) => (
            <p key={field}>
              {field && <code>{field}</code>} {detail}
              {code === 'channel_not_empty' && (
                // The key takes a confirmation back when the input changes.
                <label key={writeJSON(plan.data?.configuration)}>
                  <input type="checkbox" required disabled={plan.isPlaceholderData} /> Do it all the same
                </label>
              )}
            </p>
          ))}
        </Note>
      ) : (
        <Response of={plan}>
          {(shown) =>
            !shown.changes ? (
              <p class="quiet">You lack the rights for a preview.</p>
            ) : (
              <>
                {changes
                  .filter(({ action }) => action === 'create')
                  .map(({ kind, name }) => (
                    <p key={name}>
                      New {kind}: <code>{name}</code>
                    </p>
                  ))}
                <Table
                  label="What changes"
                  head={['Setting', 'Now', 'Then']}
                  empty={changes.length === 0 && 'This changes nothing.'}
                >
                  {settings.map(({ setting, from, to }) => (
                    <tr key={setting}>
                      <td>
                        <code>{setting}</code>
                      </td>
                      <td>{write(from)}</td>
                      <td>{write(to)}</td>
                    </tr>
                  ))}
                </Table>
              </>
            )
          }
        </Response>
      )}
    </section>
  )
}
