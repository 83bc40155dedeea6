import { Link, useSearchParams } from 'wouter-preact'

/** The parameters of the address in which lists keep their page. Lists that are shown together each need their own. */
const cursors = ['cursor', 'groups', 'circuits', 'version'] as const

export type Cursor = (typeof cursors)[number]

/** Returns a query that leads to the first page of each list. */
export const withoutCursors = (query: URLSearchParams): URLSearchParams =>
  new URLSearchParams([...query].filter(([name]) => !cursors.includes(name as Cursor)))

/** Returns where the page of a list begins, unless it is the first. */
export function useCursor(name: Cursor = 'cursor'): string | undefined {
  const [query] = useSearchParams()
  return query.get(name) || undefined
}

/** Pagination links. */
export function Pages({ name, next }: { name: Cursor; next?: string }) {
  const [query] = useSearchParams()
  const later = useCursor(name)
  const to = (cursor?: string) => {
    const q = new URLSearchParams(query)
    cursor ? q.set(name, cursor) : q.delete(name)
    return `?${q}`
  }
  if (!next && !later) {
    return null
  }
  return (
    <div class="row">
      {later && <Link href={to()}>First page</Link>}
      {next && <Link href={to(next)}>Next page</Link>}
    </div>
  )
}
