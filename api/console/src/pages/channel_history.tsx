import { useSearchParams } from 'wouter-preact'
import type { Schemas } from '../api'
import { moment } from '../format'
import { useGet } from '../live'
import { Filter, Filters } from '../ui/filters'
import { Response, Section } from '../ui/page'
import { useTime } from '../ui/past'
import { SettingChange } from '../ui/policy'
import { Table } from '../ui/table'

const verbs = { create: 'Created', change: 'Changed', delete: 'Deleted', apply: 'Applied' }

/** Who changed a channel and its links, relays, mirrors, schedules and points, newest first. */
export default function ChannelHistory({ channel }: { channel: Schemas['Channel'] }) {
  const [query] = useSearchParams()
  const { asOf } = useTime()
  const { cursor, since, until } = Object.fromEntries(query)
  const input = { query: { channel: channel.name, asOf, cursor, since, until } }
  const history = useGet('/v1/config/history', input) // no polling: it may search the whole archive
  return (
    <Section title="Configuration history">
      <Filters label="Filter">
        <Filter name="since" label="From" type="datetime-local" />
        <Filter name="until" label="Before" type="datetime-local" />
      </Filters>
      <Response of={history} paged>
        {({ revisions }) => (
          <Table label="Changes" head={['When', 'Who', 'What', 'Settings']} empty="No changes were found.">
            {revisions.map(({ position, at, actor, action, kind, name, settings = [] }) => (
              <tr key={position}>
                <td>
                  <time dateTime={at}>{moment(at)}</time>
                </td>
                <td>{actor}</td>
                <td>
                  {verbs[action]} {kind} {kind !== 'channel' && <code>{name}</code>}
                </td>
                <td>
                  {settings.map((change) => (
                    <SettingChange key={change.setting} of={change} />
                  ))}
                </td>
              </tr>
            ))}
          </Table>
        )}
      </Response>
    </Section>
  )
}
