// The one dialog of all commands. It belongs to the application and not to a page, because a command may remove the row
// that has offered it, or the whole page, as the first user does.

import { type ComponentChildren, createContext, type VNode } from 'preact'
import { type Dispatch, type StateUpdater, useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks'
import type { Refusal, Schemas } from '../api'
import { refresh, useOverdue } from '../live'
import { Session } from '../rights'
import { Copy } from './copy'
import { type Form, useForm } from './form'
import { LogLabel } from './log_label'
import { Failure, ignoreDoubleClick, useSending } from './outcome'
import { Parts, useOutdated, useOutdatedParts } from './outdated'
import { Loading, Note, Refused } from './page'

/** What a command gets when it is confirmed. */
export interface Run<F, S = undefined> extends Pick<Form<F, S>, 'current' | 'values' | 'changes'> {
  progress: (text: ComponentChildren) => void
  signal: AbortSignal
  /** The named inputs of the dialog. They carry what a preview has asked or shown. */
  shown: FormData
}

export interface DialogProps<F, S> {
  label: string
  /** Names the command and its subject. If it changes while the dialog is open, the command can no longer be started. */
  title?: string
  danger?: boolean
  /** Whether the user can cancel the command, which aborts the signal passed to run. */
  stoppable?: boolean
  /** Fetches the current state of the subject when the dialog opens. The page's copy may be old. */
  load?: (signal: AbortSignal) => Promise<S>
  /** The values with which the form begins each time. */
  fields?: F | ((current: S) => F)
  /** Whether the form edits the subject. Then run sends only the changes, and is not called without any. */
  edits?: boolean
  /** Runs the command and returns its result, as a Note if there were problems. */
  run: (confirmed: Run<F, S>) => Promise<ComponentChildren>
  /** What the command will do, and its fields. */
  children: ComponentChildren | ((form: Form<F, S>) => ComponentChildren)
}

/** An open dialog. Its owner keeps the props up to date, until it is gone from the page. */
export interface Opened {
  owner: object
  props: DialogProps<object, unknown>
  session: Schemas['Session']
  gone?: boolean
}

export const SetDialog = createContext<Dispatch<StateUpdater<Opened | undefined>>>(() => {})

/** Shows the dialog that a command among its children has opened. */
export function Dialogs({ children }: { children: ComponentChildren }) {
  const [opened, setOpened] = useState<Opened>()
  return (
    <SetDialog.Provider value={setOpened}>
      {children}
      {opened && (
        <Session.Provider value={opened.session}>
          <Dialog {...opened} onClosed={() => setOpened(undefined)} />
        </Session.Provider>
      )}
    </SetDialog.Provider>
  )
}

/** Begins a form with the state that it loads. If that fails, again tries once more. */
function useBeginning({ load, fields = {} }: Opened['props']) {
  const [form, begin] = useForm<object, unknown>()
  const [fault, setFault] = useState<Refusal>()
  const start = (current: unknown) => begin(current, typeof fields === 'function' ? fields(current) : fields)
  const closed = useRef(new AbortController()).current
  function again() {
    setFault(undefined)
    load ? load(closed.signal).then(start, setFault) : start(undefined)
  }
  useLayoutEffect(() => {
    again()
    return () => closed.abort()
  }, [])
  return { form, fault, again }
}

/** Shows a dialog as a modal one. Escape and a navigation close it, unless it is locked. */
function useModal(locked: boolean, onClosed: () => void) {
  const ref = useRef<HTMLDialogElement>(null)
  useLayoutEffect(() => ref.current?.showModal(), [])
  const close = () => {
    ref.current?.close() // returns the focus to the page
    onClosed()
  }
  useLayoutEffect(() => {
    const mounted = new AbortController()
    for (const navigation of locked ? [] : ['pushState', 'popstate']) {
      addEventListener(navigation, close, { signal: mounted.signal })
    }
    return () => mounted.abort()
  }, [locked])
  // A browser lets a page refuse only the first Escape.
  const onClose = () => (locked ? ref.current?.showModal() : onClosed())
  return { close, modal: { ref, onClose, onCancel: (event: Event) => locked && event.preventDefault() } }
}

function Dialog({ props, gone, onClosed }: Opened & { onClosed: () => void }) {
  const { label, title = label, danger, stoppable, edits, run, children } = props
  const { form, fault, again } = useBeginning(props)
  const { running, result, error, send } = useSending<ComponentChildren>()
  const [text, progress] = useState<ComponentChildren>()
  const [outdated, report] = useOutdatedParts()
  const done = result !== undefined
  const late = useOverdue(!!running && !stoppable) // a broker that hangs must not hold the page for ever
  const type = (result as VNode | undefined)?.type
  const { close, modal } = useModal(!!running || type === Secret, onClosed)

  // The page polls behind the dialog. A Pause must not turn into a Resume under the pointer, nor a Skip get another offset.
  const [first] = useState({ title, label })
  const overtaken = (gone || first.title !== title) && !running && !done

  // A secret puts the focus on Copy, so that one Enter too many does not lose it.
  useLayoutEffect(() => {
    const target = !done ? 'fieldset :is(input, select, textarea)' : type === Secret ? '.copy' : 'footer button'
    modal.ref.current?.querySelector<HTMLElement>(target)?.focus()
  }, [!form, done])

  function submit(event: Event) {
    event.preventDefault()
    if (!form) {
      return again()
    }
    const shown = new FormData(event.currentTarget as HTMLFormElement)
    progress(undefined)
    send(async (signal) =>
      edits && Object.keys(form.changes).length === 0 ? (
        <Note>You have changed nothing.</Note>
      ) : (
        ((await run({ ...form, progress, signal, shown })) ?? 'Done.')
      ),
    )
  }

  return (
    <dialog {...modal} aria-label={first.title} onClickCapture={ignoreDoubleClick}>
      <form onSubmit={submit}>
        <h2>{first.title}</h2>
        {done ? (
          type === Note ? (
            result
          ) : (
            <Note kind="good">{result}</Note>
          )
        ) : (
          <>
            <LogLabel />
            <fieldset disabled={!!running}>
              <Parts.Provider value={report}>
                {form ? (typeof children === 'function' ? children(form) : children) : !fault && <Loading />}
              </Parts.Provider>
            </fieldset>
          </>
        )}
        <footer>
          {running && <div role="status">{text ?? 'Running…'}</div>}
          {late && <Note>If you close this dialog, the command may still be carried out, and you will not see its result.</Note>}
          {error ? <Failure error={error} /> : fault ? <Refused error={fault} /> : overtaken && <Overtaken />}
          <button
            type="button"
            disabled={running && !stoppable && !late}
            onClick={running && stoppable ? () => running.abort() : close}
          >
            {running && stoppable ? 'Stop' : done || late ? 'Close' : first.label.startsWith('Cancel') ? 'Go back' : 'Cancel'}
          </button>
          {!done && (
            <button
              type="submit"
              class={danger ? 'danger main' : 'main'}
              disabled={!(form || fault) || !!running || outdated || overtaken}
            >
              {error || fault ? 'Try again' : label}
            </button>
          )}
        </footer>
      </form>
    </dialog>
  )
}

/** Says that the page has offered a command for a state that is past, and keeps the dialog from starting it. */
export function Overtaken() {
  useOutdated(true)
  useEffect(() => {
    refresh()
  }, [])
  return <Note kind="warn">This has changed since you opened the dialog. Close it, and look again.</Note>
}

/** A result that is shown only once. Nothing but the button Close removes it. */
export function Secret({ token, children }: { token: string; children?: ComponentChildren }) {
  return (
    <>
      This token is shown only now: <code>{token}</code> <Copy text={token} />
      {children}
    </>
  )
}
