// The page is aria-busy from a navigation until everything on it has loaded once. Screen readers then announce
// the finished page instead of its parts, and the browser tests wait for it. The refresh after a command counts too. Polls and
// the commands themselves do not count.

import type { Query } from '@tanstack/preact-query'
import { useLayoutEffect } from 'preact/hooks'
import { queries } from './live'

let parts = 0 // components that are still loading
let changes = 0

/** Keeps the page busy while a component waits for something that is no query, such as its code. */
export function useBusy(waits: boolean): void {
  useLayoutEffect(() => {
    if (waits) {
      parts++
      changed()
      return () => {
        parts--
        changed()
      }
    }
  }, [waits])
}

/** After a failure, the page shows the error while the query tries again. */
const isFirstLoad = ({ state }: Query): boolean =>
  state.data === undefined && state.fetchFailureCount === 0 && state.errorUpdateCount === 0

const firstLoads = (): number => queries.isFetching({ predicate: isFirstLoad })

const nextTask = (): Promise<void> => new Promise((resolve) => setTimeout(resolve))

/** Marks the page as busy, and ends that once the change has been drawn without causing another load. */
async function changed(): Promise<void> {
  const root = document.getElementById('app')
  const change = ++changes
  root?.setAttribute('aria-busy', 'true')
  await nextTask()
  await nextTask() // by now the queries have notified their components, and these have rendered
  await new Promise(requestAnimationFrame)
  await nextTask() // by now Preact has run the components' effects, which start new queries
  if (change === changes && parts === 0 && firstLoads() === 0) {
    root?.setAttribute('aria-busy', 'false')
  }
}

/** Follows navigation and queries. Call it once, before the first render. */
export function watchLoads(): void {
  for (const navigation of ['pushState', 'replaceState', 'popstate']) {
    addEventListener(navigation, changed)
  }
  let loads = 0
  queries.getQueryCache().subscribe(({ type }) => {
    const before = loads
    loads = firstLoads()
    if (loads !== before || type === 'added') {
      changed()
    }
  })
}
