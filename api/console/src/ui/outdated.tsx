// No form starts something other than what it shows. Each part of a form says when it is outdated: a preview that
// belongs to earlier input, or a field that was edited after its preview. Meanwhile, the form offers no way to start.

import type { UseQueryResult } from '@tanstack/preact-query'
import { createContext } from 'preact'
import { useContext, useLayoutEffect, useReducer, useRef } from 'preact/hooks'
import type { Refusal } from '../api'

type Report = (change: 1 | -1) => void

/** A form provides this to its parts, with the function that useOutdatedParts returns. */
export const Parts = createContext<Report | undefined>(undefined)

/** Returns whether any part of a form is outdated. */
export function useOutdatedParts(): [boolean, Report] {
  const [parts, report] = useReducer((parts: number, change: 1 | -1) => parts + change, 0)
  return [parts > 0, report]
}

/** Keeps the surrounding form, if there is one, from starting anything while outdated is true. */
export function useOutdated(outdated: boolean): void {
  const report = useContext(Parts)
  // A layout effect runs before the browser can deliver another click or key press.
  useLayoutEffect(() => {
    if (outdated && report) {
      report(1)
      return () => report(-1)
    }
  }, [outdated, report])
}

/**
 * Keeps the surrounding form from starting anything until a query has the response for the present input. A rejection
 * is a response too, since a user may have the right to a command and not to everything that its form shows.
 */
export function useAwaited(query: UseQueryResult<unknown, Refusal>): void {
  const { data, dataUpdatedAt, error, fetchStatus, isEnabled, isFetchedAfterMount, isPlaceholderData } = query
  const failed = !!error && (error.status < 400 || error.status >= 500 || error.status === 429)
  const loading = fetchStatus !== 'idle'
  // A cached response that was recent enough stays valid during a later poll, which would otherwise swallow a click.
  const accepted = useRef<number>(undefined)
  if (isEnabled && !loading && !isPlaceholderData) {
    accepted.current = dataUpdatedAt
  }
  const isCurrent = isFetchedAfterMount || (!isPlaceholderData && accepted.current === dataUpdatedAt)
  useOutdated(data === undefined ? loading || failed : loading && !isCurrent)
}
