import type { ComponentChildren, RefObject, VNode } from 'preact'
import { useState } from 'preact/hooks'
import { count } from '../format'
import { Empty } from './listing'

/**
 * A table that scrolls by itself where the window is narrow. A heading that begins with # is for numbers. With
 * scroll, the table is as high as a part of the window, and scrolls there. With most, it shows only so many rows
 * until somebody asks for the others.
 *
 * On a phone, each row is a card, in which a cell has its heading above it. A cell of the class lead is the card's title,
 * and one of the class whole has a line of its own, without a heading.
 */
export function Table({
  label,
  head,
  children,
  empty,
  most,
  scroll,
}: {
  label: string
  head: (string | VNode)[]
  scroll?: { ref: RefObject<HTMLDivElement | null>; onScroll: () => void }
  children: ComponentChildren[]
  /** What it says without rows. That takes a Listing around it, such as that of a Response. */
  empty?: ComponentChildren
  most?: number
}) {
  const [unfolded, setUnfolded] = useState(false)
  if (children.length === 0) {
    return <Empty>{empty}</Empty>
  }
  const rows = unfolded ? children : children.slice(0, most)
  const headings = Object.fromEntries(
    head.map((name, i) => [`--heading-${i + 1}`, name && typeof name === 'string' ? `"${name.replace('#', '')}"` : 'none']),
  )
  const table = (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard can scroll only what has the focus
    <div class={scroll ? 'table high' : 'table'} style={headings} tabIndex={0} {...scroll}>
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
        <tbody>{rows}</tbody>
      </table>
    </div>
  )
  return (
    <>
      {table}
      {rows.length < children.length && (
        <div class="row">
          <button type="button" onClick={() => setUnfolded(true)}>
            Show {count(children.length - rows.length)} more
          </button>
        </div>
      )}
    </>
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
