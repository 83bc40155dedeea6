import type { Schemas } from '../api'

/** A message of a flow with its times, in milliseconds. It waits from begin to taken, and is handled from then to end. */
export interface Step {
  message: Schemas['FlowMessage']
  begin: number
  taken: number
  end: number
  mark?: 'failed' | 'slow'
}

export const unfinished = ['ready', 'delayed', 'inFlight']
const failures = ['dead', 'discarded', 'expired', 'unroutable']

const lengthOf = ({ begin, end }: Step) => end - begin
export const endOf = (steps: Step[]) => Math.max(...steps.map((s) => s.end))
export const beginOf = (steps: Step[]) => Math.min(...steps.map((s) => s.begin))

/**
 * Marks the failed steps, and the longest one if it takes a second and at least half the time of the whole flow. In a part
 * of a flow, the longest is not known.
 */
export function stepsOf(messages: Schemas['FlowMessage'][], now: number, partial: boolean): Step[] {
  const steps = messages.map((message): Step => {
    const { state = '', publishedAt, deliveredAt, settledAt, forwarded } = message
    const begin = Date.parse(publishedAt)
    const end = Math.max(begin, unfinished.includes(state) ? now : Date.parse(settledAt ?? publishedAt))
    const taken = deliveredAt ? Math.min(Date.parse(deliveredAt), end) : end
    const failed = failures.includes(state) || forwarded?.outcome === 'failed'
    return { message, begin, taken, end, mark: failed ? 'failed' : undefined }
  })
  const [longest] = steps.toSorted((a, b) => lengthOf(b) - lengthOf(a))
  if (!partial && longest && lengthOf(longest) >= Math.max(1000, (endOf(steps) - beginOf(steps)) / 2)) {
    longest.mark ??= 'slow'
  }
  return steps
}
