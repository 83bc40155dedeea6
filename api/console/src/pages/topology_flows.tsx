import type { Schemas } from '../api'
import { count } from '../format'
import { Section } from '../ui/page'
import { Table } from '../ui/table'
import { Ago, ChannelLink, MessageLink } from '../ui/value'

export type Observed = Schemas['ObservedFlow']

type Arrow = { source: string; target: string }

/** Returns the wanted channels, and those to which arrows lead from them. */
function reach(arrows: Arrow[], from: keyof Arrow, to: keyof Arrow, wanted: (name: string) => boolean): Set<string> {
  const leaving = Map.groupBy(arrows, (arrow) => arrow[from])
  const reached = new Set([...leaving.keys()].filter(wanted))
  for (const name of reached) {
    for (const arrow of leaving.get(name) ?? []) {
      reached.add(arrow[to])
    }
  }
  return reached
}

/** Returns the flows upstream and downstream of the wanted channels: the busiest ones, as far as the picture has room. */
export function selectFlows(flows: Observed[], graph: Schemas['Topology'], most: number, wanted?: (name: string) => boolean) {
  const arrows = [...graph.edges, ...flows]
  const down = reach(arrows, 'source', 'target', wanted ?? (() => true))
  const up = reach(arrows, 'target', 'source', wanted ?? (() => true))
  const names = new Set(graph.channels.map((c) => c.name))
  return flows.filter(({ source, target }) => {
    const added = new Set([source, target].filter((name) => !names.has(name))).size
    const fits = (down.has(source) || up.has(target)) && names.size + added <= most
    return fits && names.add(source).add(target)
  })
}

/** The busiest flows of the picture, each with a message that shows it. */
export function ObservedFlows({ of: flows }: { of: Observed[] }) {
  return (
    <Section title="Observed flows">
      <p class="quiet">Where messages have caused others in the last 7 days, the busiest first.</p>
      <Table label="Observed flows" head={['Cause and effect', '#Messages', 'Latest', 'Example']} most={20}>
        {flows.map((f) => (
          <tr key={`${f.source} ${f.target}`}>
            <td class="lead">
              <ChannelLink name={f.source} /> → <ChannelLink name={f.target} />
            </td>
            <td class="number">{count(f.messages)}</td>
            <td>
              <Ago at={f.lastAt} />
            </td>
            <td>
              <MessageLink id={f.lastMessageId} channel={f.target} />
            </td>
          </tr>
        ))}
      </Table>
    </Section>
  )
}
