// An empty or short list is read as "there is no more". So only a response that has come whole can make a list say that it
// is empty, and whatever has cut a list short follows it.

import { type ComponentChildren, createContext } from 'preact'
import { useContext } from 'preact/hooks'
import type { Schemas } from '../api'

/** The fields by which responses say what they leave out. */
export interface Incomplete {
  nextCursor?: string
  complete?: boolean
  missing?: Schemas['Found']['missing']
  omitted?: Schemas['Omission'][]
}

/** How much of the present state the surrounding response has shown. */
const Extent = createContext<'nothing' | 'part' | 'later' | 'all'>('nothing')

/** Retention and rights only bound what can be asked. Whatever else is omitted may belong to the list. */
const isPart = ({ nextCursor, complete, missing, omitted = [] }: Incomplete): boolean =>
  !!nextCursor || complete === false || !!missing || omitted.some(({ reason }) => !['retention', 'rights'].includes(reason))

/**
 * Tells the lists among its children what they rest on. There is no response while a request runs, or after it has failed.
 * With later, the response is a page after the first.
 */
export function Listing({ of: response, later, children }: { of?: Incomplete; later?: boolean; children: ComponentChildren }) {
  const extent = !response ? 'nothing' : isPart(response) ? 'part' : later ? 'later' : 'all'
  return <Extent.Provider value={extent}>{children}</Extent.Provider>
}

/** Says that a list is empty, as far as that is known. */
export function Empty({ children }: { children?: ComponentChildren }) {
  const extent = useContext(Extent)
  if (!children || extent === 'nothing') {
    return null
  }
  const texts = {
    part: 'Nothing was found so far, but only a part was read.',
    later: 'The list ends before this page.',
    all: children,
  }
  return <p class="empty">{texts[extent]}</p>
}

/** Follows a list that was cut. The children say how to see the rest. */
export function More({ children }: { children?: ComponentChildren }) {
  return <p class="quiet">There are more than this list shows. {children}</p>
}
