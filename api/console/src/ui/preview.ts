// A dialog asks the broker what its command would do, so that the preview follows the same rules as the command. The system
// goes on meanwhile. So the first response sets a bound, such as the last message that it has counted, and the command carries it.

import { keepPreviousData, type UseQueryResult, useQuery } from '@tanstack/preact-query'
import { useRef } from 'preact/hooks'
import { call, type Input, type Output, type PathOf, Refusal } from '../api'
import { write } from '../json'
import { isSuperseded, queries } from '../live'

export interface Preview<P> {
  /** The input. Another one gets a new preview, with a new bound. */
  key: unknown
  /** Fetches the preview. earlier is the last one for the same input, whose bound it has to keep. */
  ask: (signal: AbortSignal, earlier?: P) => Promise<P>
  /**
   * For what no bound can hold: whether the command would now do more than was shown, or something else. The dialog then
   * fetches the preview once more before it sends the command, and shows the new one instead if so.
   */
  outgrows?: (now: P, shown: P) => boolean
  /** If the preview has counts that move, this says how. The dialog then keeps them current. */
  moves?: string
  /** The text of the button that confirms, if it depends on the preview. */
  label?: (shown: P) => string
}

/** A preview as the content of its dialog gets it. */
export type Previewed<P> = UseQueryResult<P, Refusal>

const shortestInterval = 2000 // milliseconds

/** Fetches the preview of a dialog, if it has one for its present input. While its command runs, the preview stands still. */
export function usePreview<P>(preview: Preview<P> | undefined, running: boolean) {
  const key = write([preview?.key])
  const queryKey = ['preview', key]
  const firstKey = useRef<string>(undefined)
  firstKey.current ??= preview && key
  const took = useRef(0)
  const query: Previewed<P> = useQuery<P, Refusal>({
    queryKey,
    enabled: !!preview,
    queryFn: async ({ signal }) => {
      const earlier = queries.getQueryData<P>(queryKey)
      if (earlier === undefined && key !== firstKey.current) {
        await new Promise((resolve) => setTimeout(resolve, 250)) // debounce typing
        signal.throwIfAborted()
      }
      const began = Date.now()
      const response = await (preview as Preview<P>).ask(signal, earlier)
      took.current = Date.now() - began
      return response
    },
    // A count over a long queue takes at most a tenth of the time. Each denial is recorded in the log, so it is not repeated.
    refetchInterval: ({ state: { error } }) =>
      !running && (error ? error.status !== 403 : !!preview?.moves) && Math.max(shortestInterval, 10 * took.current),
    refetchOnWindowFocus: false,
    placeholderData: keepPreviousData,
    gcTime: 0, // each dialog asks anew
  })
  const stands = !query.isPlaceholderData && !query.error && !(query.isFetching && isSuperseded(query))
  const shown = preview && stands ? query.data : undefined

  /** Throws unless the command would still do what was shown. */
  async function confirm(signal: AbortSignal): Promise<void> {
    if (!preview?.outgrows || shown === undefined) {
      return
    }
    const now = await preview.ask(signal, shown).catch((fault: Refusal) => {
      throw new Refusal(fault.status, 'not_sent', signal.aborted ? 'You stopped it before it began.' : fault.message)
    })
    if (preview.outgrows(now, shown)) {
      queries.setQueryData(queryKey, now)
      throw new Refusal(0, 'not_sent', 'Nothing was done, because this has changed since the preview. Look at the new one.')
    }
  }
  return { query, shown, confirm }
}

/** For outgrows: whether two previews differ in the part that pick returns. */
export const differsIn =
  <P>(pick: (preview: P) => unknown) =>
  (now: P, shown: P): boolean =>
    write([pick(now)]) !== write([pick(shown)])

type Post = PathOf<'post'>

type Body<P extends Post> = Input<P, 'post'> extends { body?: infer B } ? NonNullable<B> : never

/** The commands whose body has the field dryRun. */
type WithDryRun = { [P in Post]: 'dryRun' extends keyof Body<P> ? P : never }[Post]

/** The result of a dry run, and the request that does no more than it has counted. */
export type DryRun<P extends Post> = Output<P, 'post'> & { request: Input<P, 'post'> }

interface Bounded<P extends Post> extends Omit<Preview<DryRun<P>>, 'key' | 'ask'> {
  /** Returns the fields that restrict the command to what a dry run has counted. */
  bound: (counted: Output<P, 'post'>) => Partial<Body<P>>
}

/** Previews a command by sending it as a dry run. */
export function dryRun<P extends WithDryRun>(
  path: P,
  input: Input<P, 'post'>,
  { bound, ...more }: Bounded<P>,
): Preview<DryRun<P>> {
  const adding = (request: Input<P, 'post'>, fields: object) => ({
    ...request,
    body: { ...(request as { body?: object }).body, ...fields },
  })
  return {
    ...more,
    key: [path, input],
    ask: async (signal, earlier?: { request: Input<P, 'post'> }) => {
      const counted = await call('post', path, adding(earlier?.request ?? input, { dryRun: true }), { signal })
      return Object.assign(counted as Output<P, 'post'> & object, { request: earlier?.request ?? adding(input, bound(counted)) })
    },
  }
}
