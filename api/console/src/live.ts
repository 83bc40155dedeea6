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

/**
 * Fetches from the broker and polls while the page is visible, keeping the previous response meanwhile. The broker
 * may serve a cached response up to one polling interval old, or 20 times that if it is expensive, but never one
 * from before a command of this console.
 */
export function useGet<P extends PathOf<'get'>>(
  path: P,
  input: Input<P, 'get'>,
  { every = 0, enabled = true }: { every?: number; enabled?: boolean } = {},
): UseQueryResult<Output<P, 'get'>, Refusal> {
  return useQuery<Output<P, 'get'>, Refusal>({
    queryKey: [path, input],
    queryFn: ({ signal }) => {
      const since = Math.floor((Date.now() - changed) / 1000)
      const age = Math.min(every, since)
      const control = `max-age=${age}, max-stale=${Math.min(20 * every, since - age)}`
      return call('get', path, input, { signal, headers: age > 0 ? { 'Cache-Control': control } : {} })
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

let changed = 0 // when refresh was called last

/** Refetches all queries on the page. Call it after a command. */
export function refresh(): Promise<void> {
  changed = Date.now()
  return queries.invalidateQueries()
}
