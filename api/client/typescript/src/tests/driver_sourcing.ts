// Runs the TypeScript client calls that the tests in python/tests/test_event_sourcing.py request.

import { type Client, EntityCache, EventData, type HistoryAfter, LeatError, type Snapshot } from '../index.js'

export interface KeyCall {
  method: 'append' | 'update' | 'load' | 'fold' | 'book' | 'add' | 'spend'
  key: string
  events?: { payload: unknown; headers?: Record<string, unknown> }[]
  expected: number
  from: number
  others?: Record<string, number>
  snapshot?: Snapshot
  allowErased?: boolean
  allowTrimmed?: boolean
  dedupId?: string
  every?: number
  amount: number
  quietly?: boolean
  noClone?: boolean
  explain?: boolean
  times?: number
  timeout?: number
  inner?: KeyCall
}

/** The state of the call book. */
class Account {
  amounts: number[] = []
  last: unknown[] | null = null

  covers(amount: number): boolean {
    return this.amounts.reduce((sum, booked) => sum + booked, amount) >= 0
  }
}

function amountOf(payload: unknown): number {
  if (typeof payload !== 'number') {
    throw new RangeError('no amount')
  }
  return payload
}

export function accounts({ maxKeys, ttl = 300_000 }: { maxKeys?: number; ttl?: number } = {}): EntityCache<unknown, Account> {
  return new EntityCache({
    maxKeys,
    ttl: `${ttl}ms`,
    initial: new Account(),
    clone: (account) => Object.assign(new Account(), structuredClone(account)),
    fold: (account, { payload, version, messageId, offset, key, publishedAt, contentType, headers }) => {
      account.amounts.push(amountOf(payload))
      account.last = [version, messageId, offset, key, publishedAt, contentType, headers]
      return account
    },
  })
}

export function sums(stream: string): EntityCache<unknown, number> {
  return new EntityCache({
    snapshots: { stream: `${stream}.snapshots`, every: 5, initial: 0, fold: (sum, { payload }) => sum + amountOf(payload) },
  })
}

const initial: unknown[] = []

export async function callKey(
  client: Client,
  stream: string,
  call: KeyCall,
  caches: { accounts: EntityCache<unknown, Account>; sums: EntityCache<unknown, number> },
  report: (call: KeyCall) => Promise<void>,
): Promise<object> {
  const { key, snapshot, allowErased, allowTrimmed, dedupId, timeout } = call
  const options = { allowErased, allowTrimmed, dedupId, timeout }
  const events = (call.events ?? []).map(({ payload, headers }) => new EventData(payload, { headers }))
  let seen = {}
  const decide = async ({ version, first, gaps = [], messages, snapshot, basis }: HistoryAfter) => {
    if (call.inner && Object.keys(seen).length === 0) {
      await report(call.inner)
    }
    const loaded = messages.map((m) => [m.version, m.payload, m.headers.type ?? null])
    seen = { version, first, gaps, basis, events: loaded, state: structuredClone(snapshot?.state ?? null) }
    if (typeof snapshot?.state === 'object') {
      Object.assign(snapshot.state as object, { spoiled: true }) // must not reach the next attempt
    }
    return events
  }
  const methods = {
    append: () => client.append(stream, key, events, { expectedVersion: call.expected, expectedVersions: call.others }),
    update: () => {
      const clone = typeof snapshot?.state === 'object' && !call.noClone ? structuredClone : undefined
      return client.update(stream, key, decide, { snapshot, clone, ...options })
    },
    spend: () => {
      let folded = 0
      const initial = { balance: 0, card: { frozen: false } }
      const fold = (wallet: typeof initial, { payload }: { payload: unknown }) => {
        folded++
        wallet.balance += amountOf(payload)
        wallet.card.frozen ||= payload === 0
        return wallet
      }
      const decide = ({ state }: { state: typeof initial }) => {
        seen = { state, folded }
        if (state.card.frozen) {
          throw new LeatError('frozen', '')
        }
        return events
      }
      return client.update(stream, key, decide, { snapshots: { stream: `${stream}.snapshots`, initial, fold }, ...options })
    },
    add: () => {
      const add = ({ state }: { state: number }) => {
        seen = { state }
        return events
      }
      return client.update(stream, key, add, { cache: caches.sums, ...options })
    },
    book: async () => {
      const states: number[][] = []
      const book = ({ state }: { state: Account }) => {
        const covered = state.covers(call.amount)
        states.push(state.amounts.splice(0)) // the change must not reach the cache
        seen = { states, last: state.last }
        if (!covered && !call.quietly) {
          throw new LeatError('overdrawn', '')
        }
        return covered ? events : []
      }
      const own = call.noClone ? new EntityCache({ ...caches.accounts.options, clone: undefined }) : caches.accounts
      return client.update(stream, key, book, { cache: own, ...options })
    },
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
      return client.update(stream, key, decide, { snapshots, ...options })
    },
    load: async () => {
      await decide(await client.load(stream, key, { fromVersion: call.from }))
      return []
    },
  }
  return methods[call.method]().then(
    (stored) => ({ ...seen, stored: stored.map(({ version }) => version) }),
    ({ code, uncertain, retryable, message }: LeatError) => ({
      ...seen,
      error: uncertain && !retryable ? 'uncertain' : code,
      ...(call.explain && { text: message }),
    }),
  )
}
