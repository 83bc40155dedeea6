import { keepPreviousData, QueryClient, type UseQueryResult, useQuery } from '@tanstack/preact-query'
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
    // Stop polling after a 403, because each denial is recorded in the log.
    refetchInterval: ({ state }) => every > 0 && state.error?.status !== 403 && every * 1000,
    placeholderData: keepPreviousData,
    enabled,
  })
}

let changed = 0 // when refresh was called last

/** Refetches all queries on the page. Call it after a command. */
export function refresh(): Promise<void> {
  changed = Date.now()
  return queries.invalidateQueries()
}
