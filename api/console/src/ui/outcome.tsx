// A command ends in one of three ways: with a result, with a refusal, or without anybody knowing how.

import type { ComponentChildren } from 'preact'
import { useRef, useState } from 'preact/hooks'
import { Refusal, type Schemas } from '../api'
import { refresh } from '../live'
import { Refused } from './page'

/** Sends one command at a time, and keeps its outcome. Afterwards, the page shows the new state. */
export function useSending<T>() {
  const [state, setState] = useState<{ running?: AbortController; result?: T; error?: Refusal }>({})
  const busy = useRef(false) // a second click can come before the button is disabled
  async function send(command: (signal: AbortSignal) => Promise<T>) {
    if (busy.current) {
      return
    }
    busy.current = true
    const running = new AbortController()
    setState({ running })
    try {
      setState({ result: await command(running.signal) })
    } catch (fault) {
      setState({ error: fault instanceof Refusal ? fault : new Refusal(0, 'console', String(fault)) })
    }
    busy.current = false
    refresh()
  }
  return { ...state, send }
}

/**
 * Drops the second click of a double click on a button. A quick command has ended by then, so the click would repeat it,
 * or hit the button that has taken its place.
 */
export function ignoreDoubleClick(event: MouseEvent): void {
  if (event.detail > 1 && (event.target as Element).closest('button')) {
    event.preventDefault()
    event.stopPropagation()
  }
}

/** Reports whether a command may have been carried out in spite of its error. A proxy's error says nothing about the broker. */
export const isUncertain = ({ code, status, problem }: Refusal): boolean =>
  !!problem?.uncertain || code === 'unreachable' || (code === 'no_problem' && status >= 500)

/** Reports whether a command may have done a part of its work, or all of it, in spite of its error. */
export const isUnfinished = (error: Refusal): boolean => isUncertain(error) || error.code === 'ended_early'

/** Says why a settlement has changed nothing, if so. The broker accepts a repeated one without a failure. */
export const whyUnsettled = ({ settled, failed }: Schemas['SettleResult']): string | undefined =>
  settled > 0 ? undefined : `Nothing has changed. ${failed[0]?.detail ?? 'This delivery had ended in that way already.'}`

/** Says that a command was refused, or that its outcome is unknown. The children say what to do in that case. */
export function Failure({ error, children = 'Look before you repeat it.' }: { error: Refusal; children?: ComponentChildren }) {
  if (!isUncertain(error)) {
    return <Refused error={error} />
  }
  return (
    <div class="note warn" role="alert">
      <strong>The outcome is unknown.</strong> {error.message}
      <p>The broker may have carried it out all the same. {children}</p>
    </div>
  )
}
