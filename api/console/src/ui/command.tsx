import type { ComponentChildren } from 'preact'
import { useContext, useId, useLayoutEffect, useRef } from 'preact/hooks'
import { useSearchParams } from 'wouter-preact'
import { useGet } from '../live'
import { Session } from '../rights'
import { type DialogProps, type Opened, SetDialog } from './dialog'
import { Note } from './page'

interface CommandProps<F, S, P> extends DialogProps<F, S, P> {
  /** Whether the user has the rights that the command needs. Otherwise it is not offered. */
  allowed: boolean
  disabled?: boolean
  /** Whether the command is not possible at the moment. That hides its button, and leaves an open dialog alone. */
  over?: boolean
}

/** The result of a command, with the broker's warning if there is one. */
export function withWarning(result: ComponentChildren, warning: string | undefined): ComponentChildren {
  return warning ? (
    <Note kind="warn">
      {result} {warning}
    </Note>
  ) : (
    result
  )
}

/** A button that opens the dialog of a command. It is unavailable in point-in-time views. */
export function Command<F extends object, S = undefined, P = undefined>({
  allowed,
  disabled,
  over,
  ...dialog
}: CommandProps<F, S, P>) {
  const [query] = useSearchParams()
  const session = useContext(Session)
  const setDialog = useContext(SetDialog)
  const owner = useRef(null)
  const props = dialog as unknown as Opened['props']
  const update = (news: Partial<Opened>) => setDialog((opened) => (opened?.owner === owner ? { ...opened, ...news } : opened))
  useLayoutEffect(() => update({ props }))
  useLayoutEffect(() => () => update({ gone: true }), [])
  if (!allowed || over || query.get('asOf')) {
    return null
  }
  return (
    <button
      type="button"
      class={props.danger ? 'danger' : undefined}
      disabled={disabled}
      onClick={() => setDialog({ owner, props, session })}
    >
      {props.label}
    </button>
  )
}

/** A field of a form with its name above it, and a hint below it. */
export function Field({ name, hint, children }: { name: string; hint?: ComponentChildren; children: ComponentChildren }) {
  return (
    <div class="field">
      {/* biome-ignore lint/a11y/noLabelWithoutControl: the control is among the children */}
      <label>
        <span>{name}</span>
        {children}
      </label>
      {hint && <small>{hint}</small>}
    </div>
  )
}

/** A field for the name of a channel. It proposes those that exist. */
export function ChannelInput({
  value,
  kind,
  onInput,
  ...more
}: {
  value: string
  kind?: 'queue' | 'stream' | 'exchange'
  onInput: (name: string) => void
  placeholder?: string
  required?: boolean
}) {
  const list = useId()
  const found = useGet('/v1/channels', { query: { search: value || undefined, kind, limit: 10 } })
  return (
    <>
      <input {...more} list={list} value={value} autocomplete="off" onInput={(e) => onInput(e.currentTarget.value.trim())} />
      <datalist id={list}>
        {found.data?.channels.map(({ name }) => (
          <option key={name} value={name} />
        ))}
      </datalist>
    </>
  )
}
