import { Suspense } from 'preact/compat'
import { useSearchParams } from 'wouter-preact'
import type { Schemas } from '../api'
import { many } from '../format'
import { useGet } from '../live'
import { useRights } from '../rights'
import { ChannelTable } from '../ui/channels'
import { Choice, Filter, Filters } from '../ui/filters'
import { lazy } from '../ui/lazy'
import { Loading, Note, OwnChannelsOnly, Page, Response, Tabs } from '../ui/page'
import { Declare } from './declare'

const Topology = lazy(() => import('./topology'))

const kinds = { queue: 'queues', stream: 'streams', exchange: 'exchanges' }
const orders = { dead: 'most dead letters first', ready: 'most waiting messages first', oldest: 'oldest message first' }

/** All channels: as a list, or as a graph with their links. */
export default function Channels() {
  const [query] = useSearchParams()
  const graph = query.get('view') === 'graph'
  return (
    <Page title="Channels" actions={<Declare />}>
      <Tabs
        label="Views of the channels"
        of={[
          { text: 'List', to: '/channels', here: !graph },
          { text: 'Graph', to: '/channels?view=graph', here: graph },
        ]}
      />
      <Filters>
        <Filter name="search" type="search" label="Part of the name" />
        {!graph && <Choice name="kind" label="Kind" none="all" of={kinds} />}
        {!graph && <Choice name="paused" label="State" none="any" of={{ true: 'paused' }} />}
        {!graph && <Choice name="sort" label="Order" none="by name" of={orders} />}
      </Filters>
      {graph ? (
        <Suspense fallback={<Loading />}>
          <Topology search={query.get('search') || undefined} around={query.get('around') || undefined} />
        </Suspense>
      ) : (
        <List />
      )}
      <OwnChannelsOnly />
    </Page>
  )
}

function List() {
  const [query] = useSearchParams()
  const { search, kind, paused, sort = 'name', cursor } = Object.fromEntries(query) as Record<string, string | undefined>
  const filter = { search, kind: kind as keyof typeof kinds, paused: paused === 'true' || undefined }
  const input = { ...filter, sort: sort as keyof typeof orders, cursor, limit: 50, rates: true }
  const channels = useGet('/v1/channels', { query: input }, { every: 5 })
  return (
    <Response of={channels} paged>
      {({ channels, total = 0 }) => (
        <>
          <ChannelTable
            label="Channels"
            of={channels}
            empty={Object.values(filter).some(Boolean) ? 'There is no such channel.' : 'There is no channel yet. Declare one.'}
          />
          {channels.length > 0 && <Legend of={channels} />}
          <p class="quiet">{many(total, 'channel')}</p>
        </>
      )}
    </Response>
  )
}

/** Explains the last columns, and why rates are missing. */
function Legend({ of: channels }: { of: Schemas['Channel'][] }) {
  const may = useRights()
  const unknown = channels.filter(({ rates }) => !rates)
  return (
    <>
      {unknown.some(({ name }) => may('read', name)) && (
        <Note kind="warn">The rates are missing, because the statistics are more than a minute behind.</Note>
      )}
      <p class="quiet">
        Consumers are those that are connected, not those that poll. In and Out are messages per second, on average since the
        start of the previous minute. Out counts acks, so only queues have it. An exchange counts only what is published to it
        directly.
        {unknown.some(({ name }) => !may('read', name)) && ' You see the rates only of channels that you may read.'}
      </p>
    </>
  )
}
