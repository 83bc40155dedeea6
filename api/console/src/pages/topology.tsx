import { useEffect, useMemo, useRef, useState } from 'preact/hooks'
import { Link } from 'wouter-preact'
import { address, type Schemas } from '../api'
import { brief, contains, count, many } from '../format'
import { useGet } from '../live'
import { Arrowhead, arrange, height, width } from '../ui/graph'
import { Empty } from '../ui/listing'
import { Note, Response } from '../ui/page'
import { ChannelLink, channelPath } from '../ui/value'
import { type Observed, ObservedFlows, selectFlows } from './topology_flows'

const most = 300 // maximum number of channels in the graph
const maxLookups = 40 // maximum lookups of channels known only from observed traffic

interface Edge {
  from: string
  to: string
  text: string
  dead?: boolean // the edge carries dead letters
  off?: boolean
  observed?: Observed
}

/**
 * Draws where messages go: along links, as dead letters, and as the causes of other messages. It shows the channels with
 * search in their name, or else the one called around, and what is upstream and downstream of them.
 */
export default function Topology({ search, around }: { search?: string; around?: string }) {
  const query = search ? { search } : { around }
  const graph = useGet('/v1/topology', { query: { ...query, limit: most } }, { every: 10 })
  const observed = useGet('/v1/flows', {}, { every: 30 })
  const wanted = (name: string) => name === query.around || (!!search && contains(name, search))
  const flows = graph.data ? selectFlows(observed.data?.flows ?? [], graph.data, most, search || around ? wanted : undefined) : []
  return (
    <>
      {query.around && (
        <p>
          Upstream and downstream of <ChannelLink name={query.around} />. <Link href="/channels?view=graph">Show all</Link>
        </p>
      )}
      <Response of={graph}>
        {(graph) =>
          graph.channels.length + flows.length > 0 ? (
            <Picture of={graph} flows={flows} wanted={wanted} around={query.around} />
          ) : (
            <Empty>
              {graph.total > 0
                ? 'No link leads to or from such a channel.'
                : 'No channel has a link yet. leat link declare makes one.'}
            </Empty>
          )
        }
      </Response>
      <Response of={observed}>{() => flows.length > 0 && <ObservedFlows of={flows} />}</Response>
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

interface PictureProps {
  of: Schemas['Topology']
  flows: Observed[]
  wanted: (name: string) => boolean
  around?: string
}

function Picture({ of: graph, flows, wanted, around }: PictureProps) {
  const { channels, total, complete } = graph
  const [zoom, setZoom] = useState(1)
  const [opened, setOpened] = useState<string[]>([])
  const [deaths, setDeaths] = useState(true)
  const [causes, setCauses] = useState(true)
  const observed = (causes ? flows : []).map((f): Edge => ({ from: f.source, to: f.target, text: 'causes', observed: f }))
  const names = new Set([...channels.map((c) => c.name), ...observed.flatMap((e) => [e.from, e.to])])
  const { nodes, edges } = fold(
    [...names],
    [...graph.edges.map(edgeOf).filter((e) => deaths || !e.dead), ...observed],
    opened,
    wanted,
  )
  // Recompute the layout only when the graph's shape changes, not its message counts.
  const shape = JSON.stringify([[...nodes.keys()], edges.map((e) => [e.from, e.to])])
  const places = useMemo(() => arrange(JSON.parse(shape), 110), [shape])
  const hidden = new Map(Object.entries(graph.hidden))
  const box = useRef<HTMLElement>(null)
  useEffect(() => {
    // Scroll to the first search match, which may be off screen in a large graph.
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
        {flows.length > 0 && (
          <label>
            <input type="checkbox" checked={causes} onChange={(e) => setCauses(e.currentTarget.checked)} /> Observed flows
            (dotted)
          </label>
        )}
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
          <Arrowhead />
          {edges.map((edge) => (
            <g
              key={`${edge.from} ${edge.to} ${edge.text}`}
              class={edge.observed ? 'observed' : edge.dead ? 'dead' : edge.off ? 'off' : undefined}
            >
              <title>{`${edge.from} → ${edge.to}: ${edge.observed ? `caused ${many(edge.observed.messages, 'message')}` : edge.text}${edge.off ? ', disabled' : ''}`}</title>
              <path {...places.arrow(edge.from, edge.to)} />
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
                    lookUp={names.size - channels.length <= maxLookups}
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
  /** Whether to get the channel if it is missing. */
  lookUp: boolean
  wanted: boolean
  /** How many of its edges are not in the picture. */
  hidden?: number
}

// This is a separate component to work around Preact: when a component directly inside a foreignObject re-renders, its
// new HTML elements wrongly get the SVG namespace.
function NodeLink({ name, channel, lookUp }: Pick<NodeProps, 'name' | 'channel' | 'lookUp'>) {
  const found = useGet('/v1/channels/{name}', { path: { name } }, { every: 10, enabled: lookUp && !channel })
  const { counts, kind = 'channel', type } = channel ?? found.data ?? {}
  return (
    <Link href={channelPath(name)} class={`node ${kind}`} title={name}>
      <span class="name">{name}</span>
      <small>
        {counts ? many(counts.ready + counts.delayed + counts.inFlight, 'message') : `${type ?? ''} ${kind}`}{' '}
        {counts && counts.dead > 0 && <span class="state dead">{brief(counts.dead)} dead</span>}
      </small>
    </Link>
  )
}

function Node({ name, channel, lookUp, wanted, hidden }: NodeProps) {
  return (
    <div class={wanted ? 'place wanted' : 'place'}>
      <NodeLink name={name} channel={channel} lookUp={lookUp} />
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
