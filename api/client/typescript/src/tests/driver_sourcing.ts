// Runs the TypeScript client calls that the tests in python/tests/test_event_sourcing.py request.

import { type Client, EventData, type HistoryAfter, type LeatError, type Snapshot } from '../index.js'

export interface KeyCall {
  method: 'append' | 'update' | 'load' | 'fold'
  key: string
  events?: { payload: unknown; headers?: Record<string, unknown> }[]
  expected: number
  from: number
  others?: Record<string, number>
  snapshot?: Snapshot
  allowTrimmed?: boolean
  dedupId?: string
  every?: number
}

const initial: unknown[] = []

export async function callKey(client: Client, stream: string, call: KeyCall): Promise<object> {
  const { key, snapshot, allowTrimmed, dedupId } = call
  const events = (call.events ?? []).map(({ payload, headers }) => new EventData(payload, { headers }))
  let seen = {}
  const decide = ({ version, first, gaps = [], messages, snapshot, basis }: HistoryAfter) => {
    const loaded = messages.map((m) => [m.version, m.payload, m.headers.type ?? null])
    seen = { version, first, gaps, basis, events: loaded, state: snapshot?.state ?? null }
    return events
  }
  const methods = {
    append: () => client.append(stream, key, events, { expectedVersion: call.expected, expectedVersions: call.others }),
    update: () => client.update(stream, key, decide, { snapshot, allowTrimmed, dedupId }),
    fold: () => {
      let folded = 0
      const fold = (amounts: unknown[], { payload }: { payload: unknown }) => {
        folded++
        amounts.push(payload)
        return amounts
      }
      const snapshots = { stream: `${stream}.snapshots`, every: call.every, initial, fold }
      const decide = ({ state }: { state: unknown[] }) => {
        seen = { state: state.splice(0), folded } // the change must not reach the snapshot
        return events
      }
      return client.update(stream, key, decide, { snapshots })
    },
    load: async () => {
      decide(await client.load(stream, key, { fromVersion: call.from }))
      return []
    },
  }
  return methods[call.method]().then(
    (stored) => ({ ...seen, stored: stored.map(({ version }) => version) }),
    ({ code, uncertain, retryable }: LeatError) => ({ ...seen, error: uncertain && !retryable ? 'uncertain' : code }),
  )
}
