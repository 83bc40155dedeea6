// Reading a flow (messages linked by cause and effect), and waiting for it to finish.

import { LeatError } from './error.js'
import type { Transport } from './transport.js'
import type { Schemas } from './types.js'

type Flow = Schemas['Flow']

const maxPoll = 20_000 // long-poll timeout in ms, below the timeouts of proxies

export interface WaitForFlowOptions {
  /** Milliseconds until the call fails with the code timeout. Default: 30,000. */
  timeout?: number
  /** Leaves out the replication points. */
  ignorePoints?: boolean
  /** Ends the wait. */
  signal?: AbortSignal
}

export function pageOf(
  client: Transport,
  id: number,
  query: { scope?: string; cursor?: string; wait?: string; ignorePoints?: boolean },
  signal?: AbortSignal,
): Promise<Flow> {
  return client.call('get', '/v1/messages/{id}/flow', { path: { id }, query: { ...query, limit: 1000 } }, { signal })
}

/** Adds the other pages to the first one. */
export async function complete(client: Transport, first: Flow, scope?: string, signal?: AbortSignal): Promise<Flow> {
  const { nextCursor, ...flow } = first
  for (let cursor = nextCursor; cursor;) {
    const page = await pageOf(client, flow.messageId, { scope, cursor }, signal)
    flow.messages.push(...page.messages)
    flow.truncated ||= page.truncated
    cursor = page.nextCursor
  }
  flow.messages.sort((a, b) => a.messageId - b.messageId) // the API orders by causal distance, not by id
  return flow
}

export async function awaitFlow(client: Transport, id: number, options: WaitForFlowOptions): Promise<Flow> {
  const { timeout = 30_000, ignorePoints, signal } = options
  if (!(timeout > 0)) {
    throw new RangeError(`timeout must be a number of milliseconds, not ${timeout}.`)
  }
  const scope = 'descendants'
  for (const deadline = performance.now() + timeout; ;) {
    const wait = Math.ceil(Math.min(Math.max(deadline - performance.now(), 1), maxPoll))
    const flow = await pageOf(client, id, { scope, wait: `${wait}ms`, ignorePoints: ignorePoints || undefined }, signal)
    if (flow.outcome === 'finished') {
      return complete(client, flow, scope, signal)
    }
    if (flow.outcome === 'failed') {
      const verdict = flow.unfinished?.some((step) => step.status === 'failed') ? 'has failed' : 'is not known to be finished'
      throw new LeatError('flow_failed', `The flow of message ${id} ${verdict}. ${flow.summary}`)
    }
    if (performance.now() >= deadline) {
      throw new LeatError('timeout', `The flow of message ${id} did not finish in ${timeout} ms. ${flow.summary}`)
    }
  }
}
