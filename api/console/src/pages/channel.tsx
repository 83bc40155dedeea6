import { Suspense } from 'preact/compat'
import { useEffect, useRef, useState } from 'preact/hooks'
import { useSearchParams } from 'wouter-preact'
import { address } from '../api'
import { useGet } from '../live'
import { useRights } from '../rights'
import { lazy } from '../ui/lazy'
import { Loading, Page, Response, Tabs } from '../ui/page'
import { Past, useTime } from '../ui/past'
import { channelPath, kindOf } from '../ui/value'

const tabs = {
  queue: {
    now: ['Now', lazy(() => import('./queue_now'))],
    messages: ['Messages', lazy(() => import('./queue_messages'))],
    purged: ['Purged', lazy(() => import('./queue_purged'))],
    reconcile: ['Reconcile', lazy(() => import('./reconcile'))],
    try: ['Try it', lazy(() => import('./try'))],
    settings: ['Settings', lazy(() => import('./settings'))],
    history: ['History', lazy(() => import('./channel_history'))],
  },
  stream: {
    live: ['Live', lazy(() => import('./stream_live'))],
    keys: ['Keys', lazy(() => import('./stream_keys'))],
    points: ['Replication points', lazy(() => import('./stream_points'))],
    reconcile: ['Reconcile', lazy(() => import('./reconcile'))],
    try: ['Try it', lazy(() => import('./try'))],
    settings: ['Settings', lazy(() => import('./settings'))],
    history: ['History', lazy(() => import('./channel_history'))],
  },
  exchange: {
    settings: ['Settings', lazy(() => import('./settings'))],
    reconcile: ['Reconcile', lazy(() => import('./reconcile'))],
    try: ['Try it', lazy(() => import('./try'))],
    history: ['History', lazy(() => import('./channel_history'))],
  },
} as const

/** A link to another channel opens a new page: the data, the forms and the subscription of this one must not stay. */
export default function ChannelPage({ params }: { params: { name: string } }) {
  return <Channel key={params.name} name={decodeURIComponent(params.name)} />
}

/** One channel. What it shows depends on the kind; the tab and the time are kept in the URL. */
function Channel({ name }: { name: string }) {
  const may = useRights()
  const [query] = useSearchParams()
  const { asOf, span } = useTime()
  const channel = useGet('/v1/channels/{name}', { path: { name }, query: { asOf } }, { every: asOf ? 0 : 5 })
  // Once shown, the point-in-time controls stay, even when the slider is moved back to now.
  const [travels, setTravels] = useState(false)
  useEffect(() => setTravels((shown) => shown || asOf !== undefined), [asOf])
  // A query without data forgets its error during each poll, but the controls must not come and go.
  const missing = useRef(false)
  if (!channel.isPending) {
    missing.current = channel.error?.status === 404
  }
  const hasPast = missing.current || channel.data?.kind === 'queue'
  return (
    <Page
      title={name}
      about={channel.data && kindOf(channel.data)}
      actions={
        hasPast &&
        !asOf && (
          <button type="button" aria-pressed={travels} onClick={() => setTravels(!travels)}>
            View the past
          </button>
        )
      }
    >
      {(asOf || (hasPast && travels)) && <Past of={name} />}
      <Response of={channel}>
        {(channel) => {
          const offered: Record<string, boolean> = {
            try: !asOf && (may('publish', name) || (channel.kind === 'queue' && may('consume', name))),
            reconcile: !asOf,
            purged: !asOf,
            keys: !!channel.policy?.versioned,
          }
          const own = Object.entries(tabs[channel.kind]).filter(([tab]) => offered[tab] ?? true)
          const [chosen, [, Tab]] = own.find(([tab]) => tab === query.get('tab')) ?? (own[0] as (typeof own)[number])
          return (
            <>
              <Tabs
                label={`Views of ${name}`}
                of={own.map(([tab, [title]]) => ({
                  text: asOf && tab === 'now' ? 'Then' : title,
                  to: address(channelPath(name), { query: { tab, span, asOf } }),
                  here: tab === chosen,
                }))}
              />
              <Suspense fallback={<Loading />}>
                <Tab channel={channel} />
              </Suspense>
            </>
          )
        }}
      </Response>
    </Page>
  )
}
