import type { UseQueryResult } from '@tanstack/preact-query'
import type { ComponentChildren } from 'preact'
import { useMemo, useReducer } from 'preact/hooks'
import { useSearchParams } from 'wouter-preact'
import { count } from '../format'
import { type Cursor, useCursor, withoutCursors } from './paging'

type Key = string | number

/**
 * Lets people select rows of a list. A selection lasts from page to page, and ends when the list's filter changes. A row
 * that leaves its page leaves the selection too.
 *
 * box makes a checkbox for some rows. bar follows the list, and says what is selected, beside any commands for it.
 */
export function useSelection<T>(response: UseQueryResult, rows: T[], keyOf: (row: T) => Key, cursor?: Cursor) {
  const [query] = useSearchParams()
  const page = useCursor(cursor)
  const chosen = useMemo(() => new Map<Key, { row: T; page?: string }>(), [withoutCursors(query).toString()])
  const [, render] = useReducer((n: number, _: undefined) => n + 1, 0)

  // While another page loads, the rows are still those of the last one, or none.
  if (response.data !== undefined && !response.isPlaceholderData) {
    const listed = new Map(rows.map((row) => [keyOf(row), row]))
    for (const [key, entry] of chosen) {
      const row = listed.get(key)
      if (row !== undefined) {
        chosen.set(key, { row, page })
      } else if (entry.page === page) {
        chosen.delete(key)
      }
    }
  }

  function mark(some: T[], checked: boolean): void {
    for (const row of some) {
      checked ? chosen.set(keyOf(row), { row, page }) : chosen.delete(keyOf(row))
    }
    render(undefined)
  }
  function select(some: T[]): void {
    chosen.clear()
    mark(some, true)
  }
  const clear = () => select([])
  const has = (row: T) => chosen.has(keyOf(row))
  const box = (name: string, some: T[]) => (
    <input
      type="checkbox"
      aria-label={name}
      checked={some.length > 0 && some.every(has)}
      onChange={(e) => mark(some, e.currentTarget.checked)}
    />
  )
  const elsewhere = chosen.size - rows.filter(has).length
  const bar = (commands?: ComponentChildren) =>
    chosen.size > 0 && (
      <div class="row middle selection">
        <span>
          {count(chosen.size)} selected{elsewhere > 0 && `, ${count(elsewhere)} not on this page`}
        </span>
        <button type="button" onClick={clear}>
          Clear the selection
        </button>
        <div class="actions">{commands}</div>
      </div>
    )
  return { selected: [...chosen.values()].map(({ row }) => row), box, bar, select, clear }
}
