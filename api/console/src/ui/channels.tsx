import { Link } from 'wouter-preact'
import type { Schemas } from '../api'
import { brief, bytes, many, rate, span } from '../format'
import { Table } from './table'
import { ChannelLink, depthOf, kindOf, Level, pointPath } from './value'

/** Channels, with what they hold and their traffic. */
export function ChannelTable({ label, of, empty }: { label: string; of: Schemas['Channel'][]; empty: string }) {
  const deepest = Math.max(...of.map(({ counts }) => (counts ? depthOf(counts) : 0)))
  return (
    <Table
      label={label}
      head={['Name', 'Kind', 'Messages', '#Waiting', '#In flight', '#Dead letters', '#Oldest', '#Consumers', '#In/s', '#Out/s']}
      empty={empty}
    >
      {of.map((channel) => {
        const { name, counts, stream, policy, rates } = channel
        return (
          <tr key={name}>
            <td class="lead">
              <ChannelLink name={name} />
              {policy?.paused && <small class="pause">paused: {policy.paused}</small>}
              {!!stream?.pausedPoints && (
                <small class="pause">
                  <Link href={pointPath(name)}>{many(stream.pausedPoints, 'point')} paused</Link>
                </small>
              )}
            </td>
            <td>{kindOf(channel)}</td>
            <td>
              {counts ? (
                <Level of={counts} full={deepest} />
              ) : (
                stream && `${many(stream.messages, 'message')}, ${bytes(stream.bytes)}`
              )}
            </td>
            <td class="number">
              {counts && brief(counts.ready + counts.delayed)}
              {!!counts?.retrying && <small> ({brief(counts.retrying)} retrying)</small>}
            </td>
            <td class="number">{counts && brief(counts.inFlight)}</td>
            <td class="number">{counts && brief(counts.dead)}</td>
            <td class="number">{counts && counts.oldestReadySeconds > 0 && span(counts.oldestReadySeconds)}</td>
            <td class="number">{counts?.consumers !== undefined && brief(counts.consumers)}</td>
            <td class="number">{rates && rate(rates.incoming)}</td>
            <td class="number">{rates?.outgoing !== undefined && rate(rates.outgoing)}</td>
          </tr>
        )
      })}
    </Table>
  )
}
