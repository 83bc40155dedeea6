import type { ComponentChildren } from 'preact'
import type { Schemas } from '../api'
import { count } from '../format'
import { Note } from './page'

/** Warns that a response may be incomplete because of gaps in the log. The children say what may be missing. */
export function Gaps({ of = [], children }: { of?: Schemas['Found']['missing']; children: ComponentChildren }) {
  const ranges = of.map((range) => range?.map(count).join(' to '))
  return ranges.length === 0 ? null : (
    <Note kind="warn">
      Positions {ranges.join(', ')} are missing from the log. {children}
    </Note>
  )
}
