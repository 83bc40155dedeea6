// A dialog asks the broker what its command would do, so that the preview follows the same rules as the command.

import { keepPreviousData, type UseQueryResult, useQuery } from '@tanstack/preact-query'
import { useRef } from 'preact/hooks'
import { call, type Input, type Output, type PathOf, type Refusal } from '../api'

type Post = PathOf<'post'>

/** The commands whose body has the field dryRun. */
type WithDryRun = {
  [P in Post]: Input<P, 'post'> extends { body?: infer B } ? ('dryRun' extends keyof NonNullable<B> ? P : never) : never
}[Post]

type Preview<P extends Post> = UseQueryResult<Output<P, 'post'>, Refusal>

function usePost<P extends Post>(path: P, input: Input<P, 'post'>, every = 0): Preview<P> {
  const first = useRef(input).current
  return useQuery<Output<P, 'post'>, Refusal>({
    queryKey: [path, input],
    queryFn: async ({ signal }) => {
      if (JSON.stringify(input) !== JSON.stringify(first)) {
        await new Promise((resolve) => setTimeout(resolve, 250)) // debounce typing
        signal.throwIfAborted()
      }
      return call('post', path, input, { signal })
    },
    refetchInterval: every * 1000,
    placeholderData: keepPreviousData,
    gcTime: 0, // each dialog asks anew
  })
}

/** Asks a route that only plans. */
export const usePlan = <P extends Extract<Post, `${string}/plan`>>(path: P, input: Input<P, 'post'>): Preview<P> =>
  usePost(path, input)

/** Sends a command as a dry run, and repeats that every so many seconds if every is given. */
export const useDryRun = <P extends WithDryRun>(path: P, input: Input<P, 'post'>, every?: number): Preview<P> =>
  usePost(path, { ...input, body: { ...(input as { body?: object }).body, dryRun: true } }, every)
