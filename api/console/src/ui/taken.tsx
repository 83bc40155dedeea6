import type { ComponentChildren } from 'preact'
import { useOutdated } from './outdated'
import { Note } from './page'

/** Keeps a dialog from declaring what exists. The broker would accept that, but apply few or none of the settings. */
export function Taken({ children }: { children: ComponentChildren }) {
  useOutdated(true)
  return <Note kind="warn">{children}</Note>
}
