import type { ComponentChildren, VNode } from 'preact'
import { useEffect, useId, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { useSearchParams } from 'wouter-preact'
import { Refusal } from '../api'
import { refresh, useGet } from '../live'
import { LogLabel } from './log_label'
import { Parts, useOutdatedParts } from './outdated'
import { Note, Refused } from './page'

interface CommandProps {
  label: string
  /** Names the command and its subject. If it changes while the dialog is open, the command can no longer be started. */
  title?: string
  /** Whether the user has the rights that the command needs. Otherwise it is not offered. */
  allowed: boolean
  danger?: boolean
  disabled?: boolean
  /** Whether the command is not possible any more. Its open dialog stays, and tells the result. */
  over?: boolean
  /** Whether the user can cancel the command, which aborts the signal passed to run. */
  stoppable?: boolean
  /** What the command will do, and the fields that it needs. */
  children: ComponentChildren
  /**
   * Runs the command and returns its result, as a Note if there were problems. progress reports its progress, and
   * shown has the named fields that the dialog had when it was confirmed.
   */
  run: (progress: (text: ComponentChildren) => void, signal: AbortSignal, shown: FormData) => Promise<ComponentChildren>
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

/** Adds the progress so far to the error of a command that was interrupted. rest says where the other messages are. */
export function interruption(fault: Refusal, signal: AbortSignal, done: string, rest: string): Refusal {
  if (!signal.aborted && fault.status !== 0) {
    return fault
  }
  return new Refusal(
    0,
    'ended_early',
    `${signal.aborted ? 'You stopped the command' : 'The broker went away'}. Before, ${done}, and perhaps those of one more step. All others are ${rest}: try again to go on.`,
  )
}

/** A button that previews its command, runs it and shows the result. It is unavailable in point-in-time views. */
export function Command({ label, title = label, allowed, danger, disabled, over, stoppable, children, run }: CommandProps) {
  const [query] = useSearchParams()
  const dialog = useRef<HTMLDialogElement>(null)
  const shownDialog = useRef<HTMLDialogElement>(undefined)
  const [open, setOpen] = useState(false)
  const [running, setRunning] = useState<AbortController>()
  const [text, setText] = useState<ComponentChildren>()
  const [result, setResult] = useState<ComponentChildren>()
  const [error, setError] = useState<Refusal>()

  const [outdated, report] = useOutdatedParts()
  const closeButton = useRef<HTMLButtonElement>(null)

  // The page polls behind the dialog. A Pause must not turn into a Resume under the pointer, nor a Skip get another offset.
  const heading = useRef(title)
  if (!open) {
    heading.current = title
  }
  const overtaken = heading.current !== title && !running && result === undefined
  const dismiss = label.startsWith('Cancel') ? 'Go back' : 'Cancel'
  const ready = !running && !outdated && !overtaken

  // This runs after every render, because a dialog stops being modal when its table row moves.
  useLayoutEffect(() => {
    const node = dialog.current
    if (node?.isConnected && (node.open || shownDialog.current !== node) && !node.matches(':modal')) {
      shownDialog.current = node
      node.open = false // unlike close(), this fires no event
      node.showModal()
    }
  })

  useEffect(() => {
    if (result !== undefined) {
      closeButton.current?.focus()
    }
  }, [result])

  async function submit(event: Event) {
    event.preventDefault()
    const shown = new FormData(event.currentTarget as HTMLFormElement)
    const control = new AbortController()
    setRunning(control)
    setError(undefined)
    setText(undefined)
    try {
      setResult((await run(setText, control.signal, shown)) ?? 'Done.')
    } catch (fault) {
      setError(
        fault instanceof Refusal
          ? fault
          : new Refusal(0, 'console', control.signal.aborted ? 'You stopped it. What it has done stays done.' : String(fault)),
      )
    }
    setRunning(undefined)
    refresh()
  }

  function closed() {
    setOpen(false)
    setResult(undefined)
    setError(undefined)
  }

  if (query.get('asOf')) {
    return null
  }
  return (
    <>
      {allowed && !over && (
        <button type="button" class={danger ? 'danger' : undefined} disabled={disabled} onClick={() => setOpen(true)}>
          {label}
        </button>
      )}
      {open && (
        <dialog ref={dialog} aria-label={heading.current} onClose={closed} onCancel={(e) => running && e.preventDefault()}>
          <form onSubmit={submit}>
            <h2>{heading.current}</h2>
            <LogLabel />
            {result === undefined ? (
              <fieldset disabled={running !== undefined}>
                <Parts.Provider value={report}>{children}</Parts.Provider>
              </fieldset>
            ) : (result as VNode)?.type === Note ? (
              result
            ) : (
              <Note kind="good">{result}</Note>
            )}
            {running && <div role="status">{text ?? 'Running…'}</div>}
            {error && <Refused error={error} command />}
            {overtaken && <Note kind="warn">This has changed since you opened the dialog. Close it, and look again.</Note>}
            <footer>
              <button
                ref={closeButton}
                type="button"
                disabled={running && !stoppable}
                onClick={() => (running ? running.abort() : dialog.current?.close())}
              >
                {running && stoppable ? 'Stop' : result === undefined ? dismiss : 'Close'}
              </button>
              {result === undefined && (
                <button type="submit" class={danger ? 'danger main' : 'main'} disabled={!ready}>
                  {error ? 'Try again' : label}
                </button>
              )}
            </footer>
          </form>
        </dialog>
      )}
    </>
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
