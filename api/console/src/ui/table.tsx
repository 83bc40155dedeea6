import type { ComponentChildren, RefObject, VNode } from 'preact'
import { useState } from 'preact/hooks'
import { Link, useSearchParams } from 'wouter-preact'
import { Empty, More } from './listing'

/**
 * A table that scrolls by itself where the window is narrow. A heading that begins with # is for numbers. With
 * scroll, the table is as high as a part of the window, and scrolls there. With stacked, each row is a card on a
 * phone, where a cell shows its data-label, and the cell of the class lead is the title. With most, it shows only so
 * many rows.
 */
export function Table({
  label,
  head,
  children,
  empty,
  most,
  scroll,
  stacked,
}: {
  label: string
  head: (string | VNode)[]
  scroll?: { ref: RefObject<HTMLDivElement | null>; onScroll: () => void }
  stacked?: boolean
  children: ComponentChildren[]
  /** What it says without rows. That takes a Listing around it, such as that of a Response. */
  empty?: ComponentChildren
  most?: number
}) {
  if (children.length === 0) {
    return <Empty>{empty}</Empty>
  }
  const table = (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard can scroll only what has the focus
    <div class={`table${scroll ? ' high' : ''}${stacked ? ' stacked' : ''}`} tabIndex={0} {...scroll}>
      <table>
        <caption>{label}</caption>
        <thead>
          <tr>
            {head.map((name, i) =>
              name ? (
                <th key={i} scope="col" class={typeof name === 'string' && name.startsWith('#') ? 'number' : undefined}>
                  {typeof name === 'string' ? name.replace('#', '') : name}
                </th>
              ) : (
                <td key={i} />
              ),
            )}
          </tr>
        </thead>
        <tbody>{children.slice(0, most)}</tbody>
      </table>
    </div>
  )
  return (
    <>
      {table}
      {most !== undefined && children.length > most && <More />}
    </>
  )
}

/** Pagination links. The cursor is kept in the URL. */
export function Pages({ next }: { next?: string }) {
  const [query] = useSearchParams()
  const to = (cursor?: string) => {
    const q = new URLSearchParams(query)
    cursor ? q.set('cursor', cursor) : q.delete('cursor')
    return `?${q}`
  }
  if (!next && !query.has('cursor')) {
    return null
  }
  return (
    <div class="row">
      {query.has('cursor') && <Link href={to()}>First page</Link>}
      {next && <Link href={to(next)}>Next page</Link>}
    </div>
  )
}

/** Facts in pairs of a name and a value. A value that is undefined leaves its name out. */
export function Facts({ of }: { of: Record<string, ComponentChildren> }) {
  return (
    <dl class="facts">
      {Object.entries(of).map(
        ([name, value]) =>
          value !== undefined && (
            <div key={name}>
              <dt>{name}</dt>
              <dd>{value}</dd>
            </div>
          ),
      )}
    </dl>
  )
}

/** Lets people select rows of a table. box makes a checkbox for some of them. */
export function useSelection<T>(keyOf: (item: T) => string | number) {
  const [chosen, setChosen] = useState(new Map<string | number, T>())
  const box = (name: string, items: T[]) => (
    <input
      type="checkbox"
      aria-label={name}
      checked={items.every((item) => chosen.has(keyOf(item)))}
      onChange={(e) => {
        const next = new Map(chosen)
        for (const item of items) {
          e.currentTarget.checked ? next.set(keyOf(item), item) : next.delete(keyOf(item))
        }
        setChosen(next)
      }}
    />
  )
  const select = (items: T[]) => setChosen(new Map(items.map((item) => [keyOf(item), item])))
  return { selected: [...chosen.values()], has: (item: T) => chosen.has(keyOf(item)), box, select, clear: () => select([]) }
}
