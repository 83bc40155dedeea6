import { call, type Input, type Output, type PathOf, Refusal } from '../api'
import { count } from '../format'
import type { Run } from './dialog'
import { isUncertain } from './outcome'

/** How far a command has come. Without a total, the bar only shows that it is running. */
export function Progress({ done, all }: { done: number; all?: number }) {
  return (
    <>
      <progress {...(all ? { value: done, max: all } : {})} aria-label="Progress" /> {count(done)} {!!all && `of ${count(all)}`}
    </>
  )
}

interface Steps<R> {
  /** The count of the preview. */
  all?: number
  done: (soFar: R) => number
  /** Says what a count means, as in "2 messages were moved". */
  words: (done: number) => string
}

/** Sends a command that takes many steps, and shows its progress. If it ends early, the error says how far it has come. */
export async function inSteps<P extends PathOf<'post'>>(
  path: P,
  request: Input<P, 'post'>,
  { progress, signal }: Pick<Run<object>, 'progress' | 'signal'>,
  { all, done, words }: Steps<Output<P, 'post'>>,
): Promise<Output<P, 'post'>> {
  let reached = 0
  const step = (soFar: Output<P, 'post'>) => {
    reached = done(soFar)
    progress(<Progress done={reached} all={all} />)
  }
  try {
    return await call('post', path, request, { signal, step })
  } catch (error) {
    const fault = error as Refusal
    const before = reached > 0 ? ` At least ${words(reached)}.` : ''
    if (signal.aborted) {
      throw new Refusal(0, 'ended_early', `You stopped the command. What it has done stays done.${before}`)
    }
    const code = reached > 0 && !isUncertain(fault) ? 'ended_early' : fault.code
    throw new Refusal(fault.status, code, fault.message + before, fault.problem)
  }
}
