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
import { Failure, ignoreDoubleClick, isUnfinished, useSending } from './outcome'
import { Parts, useOutdatedParts } from './outdated'
import { Loading, Note, Refused } from './page'
import { type Preview, type Previewed, usePreview } from './preview'

/** What a command gets when it is confirmed. */
export interface Run<F, S = undefined, P = undefined> extends Pick<Form<F, S>, 'current' | 'values' | 'changes'> {
  progress: (text: ComponentChildren) => void
  signal: AbortSignal
  /** The preview that the user has confirmed. The command does no more than that. */
  shown: P
}

/** What the content of a dialog gets. */
export type Content<F, S = undefined, P = undefined> = Form<F, S> & { preview: Previewed<P> }

export interface DialogProps<F, S, P> {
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
  /** Says how to ask the broker what the command would do, or nothing while a required field is empty. */
  preview?: (form: Form<F, S>) => Preview<P> | undefined
  /** Whether the page has offered the command for a state that is past. */
  overtaken?: (content: Content<F, S, P>) => boolean
  /** Whether a second try would repeat the work of a first one, instead of continuing it. Then none is offered. */
  once?: (confirmed: Run<F, S, P>) => boolean
  /** Runs the command and returns its result, as a Note if there were problems. */
  run: (confirmed: Run<F, S, P>) => Promise<ComponentChildren>
  /** What the command will do, and its fields. */
  children: ComponentChildren | ((content: Content<F, S, P>) => ComponentChildren)
}

/** An open dialog. Its owner keeps the props up to date, until it is gone from the page. */
export interface Opened {
  owner: object
  props: DialogProps<object, unknown, unknown>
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

/** Sends the command of a dialog. Its error lasts until the fields change, unless the command may have done something. */
function useCommand({ edits, once, run }: Opened['props'], form: Form<object, unknown> | undefined) {
  const { running, result, error, send } = useSending<ComponentChildren>()
  const [text, progress] = useState<ComponentChildren>()
  const sent = useRef<Run<object, unknown, unknown>>(undefined)
  function start(form: Form<object, unknown>, { shown, confirm }: ReturnType<typeof usePreview>) {
    progress(undefined)
    send(async (signal) => {
      sent.current = { ...form, progress, signal, shown }
      if (edits && Object.keys(form.changes).length === 0) {
        return <Note>You have changed nothing.</Note>
      }
      await confirm(signal)
      return (await run(sent.current)) ?? 'Done.'
    })
  }
  const unfinished = !!error && isUnfinished(error)
  return {
    start,
    running,
    text,
    result,
    error: unfinished || sent.current?.values === form?.values ? error : undefined,
    spent: unfinished && !!sent.current && !!once?.(sent.current),
  }
}

function Dialog({ props, gone, onClosed }: Opened & { onClosed: () => void }) {
  const { label, title = label, danger, stoppable, children } = props
  const { form, fault, again } = useBeginning(props)
  const { start, running, text, result, error, spent } = useCommand(props, form)
  const done = result !== undefined
  const asked = form && !done ? props.preview?.(form) : undefined
  const preview = usePreview(asked, !!running)
  const content = form && { ...form, preview: preview.query }
  const [outdated, report] = useOutdatedParts()
  const late = useOverdue(!!running && !stoppable) // a broker that hangs must not hold the page for ever
  const type = (result as VNode | undefined)?.type
  const { close, modal } = useModal(!!running || type === Secret, onClosed)

  // The page polls behind the dialog. A Pause must not turn into a Resume under the pointer, nor a Skip get another offset.
  const [first] = useState({ title, label })
  const overtaken = (gone || first.title !== title || (content && props.overtaken?.(content))) && !running && !done
  const blocked = !!running || outdated || !!overtaken || (!!asked && preview.shown === undefined)

  // A secret puts the focus on Copy, so that one Enter too many does not lose it.
  useLayoutEffect(() => {
    const target = !done ? 'fieldset :is(input, select, textarea)' : type === Secret ? '.copy' : 'footer button'
    modal.ref.current?.querySelector<HTMLElement>(target)?.focus()
  }, [!form, done])

  function submit(event: Event) {
    event.preventDefault()
    if (!form) {
      again()
    } else if (!spent && (asked || !props.preview)) {
      start(form, preview)
    }
  }

  const advice = props.preview && !spent ? 'Trying again does only what is left.' : undefined
  const repeatsPreview = error && !isUnfinished(error) && error.message === preview.query.error?.message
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
                {content ? (typeof children === 'function' ? children(content) : children) : !fault && <Loading />}
              </Parts.Provider>
              {asked?.moves && <p class="quiet">This preview is kept current. {asked.moves}</p>}
            </fieldset>
          </>
        )}
        <footer>
          {running && <div role="status">{text ?? 'Running…'}</div>}
          {late && <Note>If you close this dialog, the command may still be carried out, and you will not see its result.</Note>}
          {error && !repeatsPreview ? (
            <Failure error={error}>{advice}</Failure>
          ) : fault ? (
            <Refused error={fault} />
          ) : (
            overtaken && <Overtaken />
          )}
          <button
            type="button"
            disabled={running && !stoppable && !late}
            onClick={running && stoppable ? () => running.abort() : close}
          >
            {running && stoppable
              ? 'Stop'
              : done || late || spent
                ? 'Close'
                : first.label.startsWith('Cancel')
                  ? 'Go back'
                  : 'Cancel'}
          </button>
          {!done && !spent && (
            <button type="submit" class={danger ? 'danger main' : 'main'} disabled={!(form || fault) || blocked}>
              {error || fault ? 'Try again' : (preview.shown !== undefined && asked?.label?.(preview.shown)) || first.label}
            </button>
          )}
        </footer>
      </form>
    </dialog>
  )
}

/** Says that the page has offered a command for a state that is past, and renews the page. */
function Overtaken() {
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
