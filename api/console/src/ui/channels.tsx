import type { Schemas } from '../api'
import { brief, bytes, many, rate, span } from '../format'
import { Table } from './table'
import { ChannelLink, depthOf, kindOf, Level } from './value'

/** Channels, with what they hold and their traffic. */
export function ChannelTable({ label, of, empty }: { label: string; of: Schemas['Channel'][]; empty: string }) {
  const deepest = Math.max(...of.map(({ counts }) => (counts ? depthOf(counts) : 0)))
  return (
    <Table
      stacked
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
            </td>
            <td>
              {kindOf(channel)}
              {policy?.paused && <span class="quiet"> paused</span>}
            </td>
            <td class="double">
              {counts ? (
                <Level of={counts} full={deepest} />
              ) : (
                stream && `${many(stream.messages, 'message')}, ${bytes(stream.bytes)}`
              )}
            </td>
            <td data-label="Waiting" class="number">
              {counts && brief(counts.ready + counts.delayed)}
              {!!counts?.retrying && <small> ({brief(counts.retrying)} retrying)</small>}
            </td>
            <td data-label="In flight" class="number">
              {counts && brief(counts.inFlight)}
            </td>
            <td data-label="Dead letters" class="number">
              {counts && brief(counts.dead)}
            </td>
            <td data-label="Oldest" class="number">
              {counts && counts.oldestReadySeconds > 0 && span(counts.oldestReadySeconds)}
            </td>
            <td data-label="Consumers" class="number">
              {counts?.consumers !== undefined && brief(counts.consumers)}
            </td>
            <td data-label="In/s" class="number">
              {rates && rate(rates.incoming)}
            </td>
            <td data-label="Out/s" class="number">
              {rates?.outgoing !== undefined && rate(rates.outgoing)}
            </td>
          </tr>
        )
      })}
    </Table>
  )
}
