// A page or a section says in its heading how old its data is, so that nothing moves when that changes.

import { createContext } from 'preact'
import { useContext, useLayoutEffect, useReducer, useRef } from 'preact/hooks'
import { useBusy } from '../busy'
import { moment } from '../format'
import { useOlderThan } from '../live'

interface Dated {
  /** When the broker has read the data. */
  at: number
  /** Whether a command has come since, and newer data is on its way. */
  superseded: boolean
}

type Report = (change: [part: object, dated?: Dated]) => void

/** A page or a section provides this to its parts, with the function that useAges returns. */
export const Ages = createContext<Report>(() => {})

/** Collects the ages of the parts below a heading. */
export function useAges(): [Dated[], Report] {
  const [parts, report] = useReducer((before: Map<object, Dated>, [part, dated]: Parameters<Report>[0]) => {
    const parts = new Map(before)
    dated ? parts.set(part, dated) : parts.delete(part)
    return parts
  }, new Map())
  return [[...parts.values()], report]
}

/** Tells the nearest heading from when the data of a component is, if it has any. */
export function useDated(at: number | undefined, superseded = false): void {
  const report = useContext(Ages)
  const part = useRef(null)
  useLayoutEffect(() => {
    if (at) {
      report([part, { at, superseded }])
      return () => report([part])
    }
  }, [at, superseded, report])
}

const recent = 7 // seconds, a little more than lie between the usual polls

/** The time of the oldest part. Once that has been old, the time stays, so that it does not blink with each poll. */
export function Age({ of: parts }: { of: Dated[] }) {
  const oldest = Math.min(...parts.map(({ at }) => at))
  const superseded = parts.some(({ superseded }) => superseded)
  const shown = useRef(false)
  shown.current = (useOlderThan(oldest, recent) || shown.current) && parts.length > 0
  useBusy(superseded)
  if (superseded) {
    return <small class="age superseded">Updating…</small>
  }
  return shown.current ? <small class="age">As of {moment(new Date(oldest))}</small> : null
}
