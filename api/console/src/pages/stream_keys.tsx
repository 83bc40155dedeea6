import { Link, useSearchParams } from 'wouter-preact'
import type { Schemas } from '../api'
import { moment } from '../format'
import { useGet } from '../live'
import { Filter, Filters } from '../ui/filters'
import { Note, Response, Section } from '../ui/page'
import { Pages, useCursor } from '../ui/paging'
import { Beginning, HeaderLine } from '../ui/payload'
import { Table } from '../ui/table'
import { KeyName, MessageLink } from '../ui/value'

/** The routing keys of a versioned stream, or the timeline of one of them. */
export default function StreamKeys({ channel }: { channel: Schemas['Channel'] }) {
  const [query] = useSearchParams()
  const key = query.get('key')
  return (
    <>
      <Filters label="Show">
        <Filter name="key" label="Routing key" />
      </Filters>
      {key === null ? <Keys name={channel.name} /> : <Timeline name={channel.name} routingKey={key} />}
    </>
  )
}

function Keys({ name }: { name: string }) {
  const cursor = useCursor()
  const page = useGet('/v1/streams/{name}/keys', { path: { name }, query: { cursor } }, { every: 10 })
  return (
    <Response of={page} paged>
      {({ keys }) => (
        <Table label="Keys" head={['Key', 'Version', 'Last message', 'Published', 'Payload']} empty="The stream has no keys yet.">
          {keys.map(({ routingKey, version, message }) => (
            <tr key={routingKey}>
              <td class="lead">
                <Link href={`?${new URLSearchParams({ tab: 'keys', key: routingKey })}`}>
                  <KeyName of={routingKey} />
                </Link>
              </td>
              <td>{version}</td>
              {message ? <Cells of={message} /> : <td colSpan={3}>Removed by retention</td>}
            </tr>
          ))}
        </Table>
      )}
    </Response>
  )
}

function Timeline({ name, routingKey }: { name: string; routingKey: string }) {
  const from = Number(useCursor('version')) || undefined
  const query = { routingKey, backwards: true, from }
  const page = useGet('/v1/streams/{name}/keys/{key}', { path: { name, key: '-' }, query }, { every: 5 })
  return (
    <Response of={page}>
      {({ version, first, messages, gaps, beforeGap, next }) => (
        <Section title={`Timeline up to version ${version}`}>
          {beforeGap && (
            <Note kind="warn">
              The key may have had later versions: after its last message, the stream has lost messages in a gap of the log.
            </Note>
          )}
          {gaps
            ?.filter(({ lost }) => lost)
            .map(({ from, to }) => (
              <Note key={from} kind="warn">
                {from === to ? `Version ${from} was` : `Versions ${from} to ${to} were`} lost in a gap of the log.
              </Note>
            ))}
          <Table
            label="Timeline"
            head={['Version', 'Message', 'Published', 'Payload']}
            empty={from ? `The key has no messages up to version ${from}.` : 'The key has no messages.'}
          >
            {messages.map((message) => (
              <tr key={message.offset}>
                <td>{message.version}</td>
                <Cells of={message} />
              </tr>
            ))}
          </Table>
          {first > 1 && <p>Retention has removed the versions below {first}.</p>}
          <Pages name="version" next={next?.toString()} />
        </Section>
      )}
    </Response>
  )
}

function Cells({ of }: { of: Schemas['StreamMessage'] }) {
  return (
    <>
      <td>
        <MessageLink id={of.messageId} />
      </td>
      <td>
        <time dateTime={of.publishedAt}>{moment(of.publishedAt)}</time>
      </td>
      <td>
        <Beginning of={of} />
        <HeaderLine of={of} />
      </td>
    </>
  )
}
