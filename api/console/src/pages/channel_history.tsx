import { useSearchParams } from 'wouter-preact'
import type { Schemas } from '../api'
import { moment } from '../format'
import { useGet } from '../live'
import { Response, Section } from '../ui/page'
import { useTime } from '../ui/past'
import { SettingChange } from '../ui/policy'
import { Pages, Table } from '../ui/table'

const verbs = { create: 'Created', change: 'Changed', delete: 'Deleted', apply: 'Applied' }

/** Who changed a channel and its links, relays, mirrors and schedules, newest first. */
export default function ChannelHistory({ channel }: { channel: Schemas['Channel'] }) {
  const [query] = useSearchParams()
  const { asOf } = useTime()
  const input = { query: { channel: channel.name, asOf, cursor: query.get('cursor') ?? undefined } }
  const history = useGet('/v1/config/history', input, { every: asOf ? 0 : 30 })
  return (
    <Section title="Configuration history">
      <Response of={history}>
        {({ revisions, nextCursor }) => (
          <>
            <Table
              label="Changes"
              head={['When', 'Who', 'What', 'Settings']}
              empty="The log no longer has any changes of this channel."
            >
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
            <Pages next={nextCursor} />
          </>
        )}
      </Response>
    </Section>
  )
}
