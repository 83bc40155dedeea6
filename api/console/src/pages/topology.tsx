import { Graph, layout } from '@dagrejs/dagre'
import { useEffect, useMemo, useRef, useState } from 'preact/hooks'
import { Link } from 'wouter-preact'
import { address, type Schemas } from '../api'
import { brief, count, many } from '../format'
import { useGet } from '../live'
import { Answer, Note } from '../ui/page'
import { ChannelLink, channelPath } from '../ui/value'

const most = 300 // channels in a picture
const width = 190
const height = 46

interface Edge {
  from: string
  to: string
  text: string
  dead?: boolean // takes the dead letters
  off?: boolean
}

/**
 * Draws where messages go: along links, and as dead letters. The broker chooses the part of the graph: the channels with
 * search in their name, or else the one called around, and what is upstream and downstream of them.
 */
export default function Topology({ search, around }: { search?: string; around?: string }) {
  const query = search ? { search } : { around }
  const graph = useGet('/v1/topology', { query: { ...query, limit: most } }, { every: 10 })
  return (
    <>
      {query.around && (
        <p>
          Upstream and downstream of <ChannelLink name={query.around} />. <Link href="/channels?view=graph">Show all</Link>
        </p>
      )}
      <Answer of={graph}>
        {(graph) =>
          graph.channels.length > 0 ? (
            <Picture of={graph} search={search} around={query.around} />
          ) : (
            <p class="empty">
              {graph.total > 0
                ? 'No link leads to or from such a channel.'
                : 'No channel has a link yet. leat link declare makes one.'}
            </p>
          )
        }
      </Answer>
    </>
  )
}

const matches: Record<string, string> = { headers: 'by headers', unmatched: 'unmatched messages', all: 'all messages' }

function edgeOf({ source, target, links, match = 'all', pattern, enabled }: Schemas['Edge']): Edge {
  const text = links === 0 ? 'dead letters' : links > 1 ? many(links, 'link') : (pattern ?? matches[match] ?? match)
  return { from: source, to: target, text, dead: links === 0, off: !enabled }
}

/** In a large graph, puts channels with the same links into one node, until somebody opens it. The first name stands for all. */
function fold(names: string[], edges: Edge[], opened: string[], wanted: (name: string) => boolean) {
  const links = new Map(names.map((name) => [name, [`wanted ${wanted(name)}`]]))
  for (const { from, to, text } of edges) {
    links.get(from)?.push(`to ${to} ${text}`)
    links.get(to)?.push(`from ${from} ${text}`)
  }
  const alike = Map.groupBy(names, (name) => (names.length > 40 ? links.get(name)?.sort().join('\n') : name))
  const nodes = new Map<string, string[]>()
  for (const group of alike.values()) {
    const [first = ''] = group
    if (group.length < 4 || opened.includes(first)) {
      group.forEach((name) => void nodes.set(name, [name]))
    } else {
      nodes.set(first, group)
    }
  }
  return { nodes, edges: edges.filter((e) => nodes.has(e.from) && nodes.has(e.to)) }
}

function Picture({ of: graph, search, around }: { of: Schemas['Topology']; search?: string; around?: string }) {
  const { channels, total, complete } = graph
  const [zoom, setZoom] = useState(1)
  const [opened, setOpened] = useState<string[]>([])
  const [deaths, setDeaths] = useState(true)
  const wanted = (name: string) => name === around || (!!search && name.toLowerCase().includes(search.toLowerCase()))
  const { nodes, edges } = fold(
    channels.map((c) => c.name),
    graph.edges.map(edgeOf).filter((e) => deaths || !e.dead),
    opened,
    wanted,
  )
  // The places change only with the shape of the graph, not with the numbers of messages.
  const shape = JSON.stringify([[...nodes.keys()], edges.map((e) => [e.from, e.to])])
  const places = useMemo(() => arrange(JSON.parse(shape)), [shape])
  const hidden = new Map(Object.entries(graph.hidden))
  const box = useRef<HTMLElement>(null)
  useEffect(() => {
    // What somebody looks for may be anywhere in a large picture.
    const [name] = [...nodes.keys()].filter(wanted)
    const { x, y } = name ? places.at(name) : { x: 0, y: 0 }
    box.current?.scrollTo(x * zoom - box.current.clientWidth / 2, y * zoom - box.current.clientHeight / 2)
  }, [places])
  const byName = new Map(channels.map((c) => [c.name, c]))
  return (
    <>
      {!complete && (
        <Note>This is a part of the graph. Search for a channel, or follow the + beside one, to see its neighbourhood.</Note>
      )}
      <div class="row quiet">
        <span>
          {channels.length < total && `${count(channels.length)} of `}
          {many(total, 'channel')} with links
        </span>
        <label>
          <input type="checkbox" checked={deaths} onChange={(e) => setDeaths(e.currentTarget.checked)} /> Dead letters
        </label>
        <label>
          Size{' '}
          <input
            type="range"
            min="0.3"
            max="1.5"
            step="0.1"
            value={zoom}
            onInput={(e) => setZoom(Number(e.currentTarget.value))}
          />
        </label>
      </div>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard can scroll only what has the focus */}
      <section ref={box} class="graph" aria-label="Channels and their links" tabIndex={0}>
        <svg width={places.width * zoom} height={places.height * zoom} viewBox={`0 0 ${places.width} ${places.height}`}>
          <title>Channels and their links</title>
          <defs>
            <marker id="tip" viewBox="0 0 8 8" refX="7" refY="4" markerWidth="7" markerHeight="7" orient="auto">
              <path d="M0 0 8 4 0 8z" />
            </marker>
          </defs>
          {edges.map((edge) => (
            <g key={`${edge.from} ${edge.to} ${edge.text}`} class={edge.dead ? 'dead' : edge.off ? 'off' : undefined}>
              <title>{`${edge.from} → ${edge.to}: ${edge.text}${edge.off ? ', disabled' : ''}`}</title>
              <path d={curve(places.at(edge.from), places.at(edge.to))} markerEnd="url(#tip)" />
            </g>
          ))}
          {[...nodes].map(([name, group]) => {
            const { x, y } = places.at(name)
            return (
              <foreignObject key={name} x={x - width / 2} y={y - height / 2} width={width} height={height}>
                {group.length === 1 ? (
                  <Node
                    name={name}
                    channel={byName.get(name)}
                    wanted={wanted(name)}
                    hidden={name === around ? undefined : hidden.get(name)}
                  />
                ) : (
                  <button type="button" class="node" title={group.join('\n')} onClick={() => setOpened([...opened, name])}>
                    <span class="name">{name}</span>
                    <small>and {count(group.length - 1)} like it</small>
                  </button>
                )}
              </foreignObject>
            )
          })}
        </svg>
      </section>
    </>
  )
}

interface NodeProps {
  name: string
  channel?: Schemas['Channel']
  wanted: boolean
  /** How many of its edges are not in the picture. */
  hidden?: number
}

function Node({ name, channel, wanted, hidden }: NodeProps) {
  const { counts, kind = 'channel', type } = channel ?? {}
  return (
    <div class={wanted ? 'place wanted' : 'place'}>
      <Link href={channelPath(name)} class={`node ${kind}`} title={name}>
        <span class="name">{name}</span>
        <small>
          {counts ? many(counts.ready + counts.delayed + counts.inFlight, 'message') : `${type ?? ''} ${kind}`}{' '}
          {counts && counts.dead > 0 && <span class="state dead">{brief(counts.dead)} dead</span>}
        </small>
      </Link>
      {hidden && (
        <Link
          href={address('/channels', { query: { view: 'graph', around: name } })}
          class="more"
          aria-label={`+${brief(hidden)} neighbours of ${name}`}
        >
          +{brief(hidden)}
        </Link>
      )}
    </div>
  )
}

interface Place {
  x: number
  y: number
}

/** Draws a line from the right side of a node to the left side of another one. */
function curve(from: Place, to: Place): string {
  const [x1, x2] = [from.x + width / 2, to.x - width / 2]
  const bend = Math.max(40, Math.abs(x2 - x1) / 2)
  return `M${x1} ${from.y}C${x1 + bend} ${from.y} ${x2 - bend} ${to.y} ${x2} ${to.y}`
}

function arrange([names, edges]: [string[], [string, string][]]) {
  const graph = new Graph()
  graph.setGraph({ rankdir: 'LR', nodesep: 14, ranksep: 110, marginx: 8, marginy: 8 })
  for (const name of names) {
    graph.setNode(name, { width, height })
  }
  for (const [from, to] of edges) {
    graph.setEdge(from, to, {})
  }
  layout(graph)
  const size = graph.graph() as { width?: number; height?: number }
  return { width: size.width ?? 0, height: size.height ?? 0, at: (name: string) => graph.node(name) as Place }
}
