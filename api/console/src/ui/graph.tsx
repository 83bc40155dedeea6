// The layout of graphs that run from left to right.

import { Graph, layout } from '@dagrejs/dagre'

export const width = 190 // node width in pixels
export const height = 46

interface Place {
  x: number
  y: number
}

/** Defines the head of the arrows of a picture. */
export function Arrowhead() {
  return (
    <defs>
      <marker
        id="tip"
        viewBox="0 0 8 8"
        refX="7"
        refY="4"
        markerWidth="10"
        markerHeight="10"
        markerUnits="userSpaceOnUse"
        orient="auto"
      >
        <path d="M0 0 8 4 0 8z" />
      </marker>
    </defs>
  )
}

/**
 * Draws a line between the sides of two nodes that face each other, or a loop at the right side of one. It crosses the
 * columns between them in its lanes, because behind a node it would seem to begin or end there.
 */
function curve(from: Place, lanes: Place[], to: Place, wide: number): string {
  if (from === to) {
    return `M${from.x + wide / 2} ${from.y - 12}c36 -14 36 38 0 24`
  }
  const back = to.x < from.x
  const [half, below] = back ? [-wide / 2, 14] : [wide / 2, 0] // keep opposite arrows from overlapping
  let [x, y] = [from.x + half, from.y + below]
  let path = `M${x} ${y}`
  for (const next of [...lanes, { x: to.x, y: to.y + below }]) {
    const middle = (x + next.x - half) / 2
    path += `C${middle} ${y} ${middle} ${next.y} ${next.x - half} ${next.y}`
    x = next.x + half
    y = next.y
    if (next.x !== to.x) {
      path += `H${x}`
    }
  }
  return path
}

/** Places the nodes, with a gap between their columns. */
export function arrange([names, edges]: [string[], [string, string][]], gap: number, wide = width) {
  const graph = new Graph()
  const loops = edges.some(([from, to]) => from === to)
  graph.setGraph({ rankdir: 'LR', nodesep: 14, ranksep: gap, marginx: 8, marginy: 8 })
  for (const name of names) {
    graph.setNode(name, { width: wide, height })
  }
  for (const [from, to] of edges.filter(([from, to]) => from !== to)) {
    graph.setEdge(from, to, {})
  }
  layout(graph)
  const size = graph.graph() as { width?: number; height?: number }
  const at = (name: string) => graph.node(name) as Place
  const columns = new Set(names.map((name) => at(name).x))
  const lanes = (from: string, to: string) =>
    ((graph.edge(from, to)?.points ?? []) as Place[]).slice(1, -1).filter(({ x }) => columns.has(x))
  return {
    width: (size.width ?? 0) + (loops ? 30 : 0),
    height: size.height ?? 0,
    at,
    /** The attributes of the path of an edge. The picture needs an Arrowhead. */
    arrow: (from: string, to: string) => ({ d: curve(at(from), lanes(from, to), at(to), wide), markerEnd: 'url(#tip)' }),
  }
}
