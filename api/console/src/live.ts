import { keepPreviousData, QueryClient, type UseQueryResult, useQuery } from '@tanstack/preact-query'
import { useEffect, useState } from 'preact/hooks'
import { call, type Input, type Output, type PathOf, Refusal } from './api'

export const queries = new QueryClient({
  defaultOptions: {
    // Send requests even if the browser is offline, because the broker may be on this machine.
    mutations: { networkMode: 'always' },
    queries: {
      networkMode: 'always',
      // Retry only while the broker is unavailable. A rejected request would be rejected again.
      retry: (failures, error) => error instanceof Refusal && (error.status === 0 || error.status === 503) && failures < 3,
      staleTime: 1000,
    },
  },
})

const shared = 5 // seconds for which consoles share a response that is cheap to compute

/**
 * When the user last turned to this page, or ran a command. Whatever they have done until then, in any program and at any
 * broker, has to be in each response. So only the polls of a page that stays open get responses from the broker's cache.
 * They share these with other consoles, so that many of them cost the database no more than one.
 */
let attended = Date.now()

function attend(): void {
  attended = Date.now()
}

for (const event of ['pushState', 'popstate', 'focus']) {
  addEventListener(event, attend)
}
document.addEventListener('visibilitychange', attend)

/** The header with which a query accepts a cached response. An expensive one may be 20 polling intervals old. */
function cacheControl(every: number): Record<string, string> {
  const since = Math.max(0, Math.floor((Date.now() - attended) / 1000))
  const age = Math.min(every, shared, since)
  return every > 0 ? { 'Cache-Control': `max-age=${age}, max-stale=${Math.min(20 * every, since - age)}` } : {}
}

/** Fetches from the broker and polls while the page is visible, keeping the previous response meanwhile. */
export function useGet<P extends PathOf<'get'>>(
  path: P,
  input: Input<P, 'get'>,
  { every = 0, enabled = true }: { every?: number; enabled?: boolean } = {},
): UseQueryResult<Output<P, 'get'>, Refusal> {
  return useQuery<Output<P, 'get'>, Refusal>({
    queryKey: [path, input],
    queryFn: async ({ signal }) => {
      let cachedSeconds = 0
      const head = (headers: Headers) => (cachedSeconds = Number(headers.get('Age')))
      const response = await call('get', path, input, { signal, head, headers: cacheControl(every) })
      return cachedSeconds > 0 ? Object.assign(response as Output<P, 'get'> & object, { cachedSeconds }) : response
    },
    refetchInterval: ({ state }) => intervalOf(every, state.error),
    placeholderData: keepPreviousData,
    enabled,
  })
}

/** The milliseconds until a query is repeated. During an outage all queries poll, so that the page recovers by itself. */
function intervalOf(every: number, error: Refusal | null): number | false {
  if (error && [0, 502, 503].includes(error.status)) {
    return Math.min(every || 5, 5) * 1000
  }
  // Stop polling after a 403, because each denial is recorded in the log.
  return every > 0 && error?.status !== 403 && every * 1000
}

const patience = 10 // seconds until a request counts as overdue

const overdue = new Refusal(0, 'overdue', `The broker has not responded for more than ${patience} seconds.`)

/** Reports whether something has been waiting for longer than a healthy broker usually takes. */
export function useOverdue(waits: boolean): boolean {
  const [late, setLate] = useState(false)
  useEffect(() => {
    setLate(false)
    if (waits) {
      const timer = setTimeout(() => setLate(true), patience * 1000)
      return () => clearTimeout(timer)
    }
  }, [waits])
  return waits && late
}

/**
 * Returns why a query has no fresh data. A hung broker neither responds nor disconnects, so an overdue refetch is a fault
 * too. It is not aborted, because a query that is merely slow would then never finish.
 */
export function useFault(query: UseQueryResult<unknown, Refusal>): Refusal | undefined {
  const late = useOverdue(query.isRefetching && !query.isPlaceholderData)
  return query.error ?? query.failureReason ?? (late ? overdue : undefined)
}

/** Returns when the broker has read a query's data. That is earlier than its arrival if it came from the cache. */
export function timeOf({ data, dataUpdatedAt }: UseQueryResult<unknown, Refusal>): number {
  return dataUpdatedAt - 1000 * ((data as { cachedSeconds?: number } | undefined)?.cachedSeconds ?? 0)
}

/** Reports whether a time lies more than some seconds back, and renders again when it begins to. */
export function useOlderThan(at: number, seconds: number): boolean {
  const [, render] = useState(0)
  const due = at + seconds * 1000
  const older = due <= Date.now()
  useEffect(() => {
    if (!older && Number.isFinite(due)) {
      const timer = setTimeout(() => render(due), due - Date.now() + 10)
      return () => clearTimeout(timer)
    }
  }, [due, older])
  return older
}

let commanded = 0 // when the last command has ended, in this tab or another

/** Reports whether a query's data is from before the user's last command. */
export const isSuperseded = (query: UseQueryResult<unknown, Refusal>): boolean => query.dataUpdatedAt < commanded

/** Drops what other pages have fetched, and fetches this one's data again. A hidden tab does so when it is shown. */
async function supersede(): Promise<void> {
  attend()
  commanded = Date.now()
  queries.removeQueries({ predicate: (query) => query.getObserversCount() === 0 })
  await queries.cancelQueries() // a request that is under way may have been answered before the command
  await queries.invalidateQueries({ refetchType: document.hidden ? 'none' : 'active' })
}

const otherTabs = new BroadcastChannel('commands')
otherTabs.onmessage = supersede

/** Renews the data of all tabs of the console. Call it after a command. */
export function refresh(): Promise<void> {
  otherTabs.postMessage(null)
  return supersede()
}
