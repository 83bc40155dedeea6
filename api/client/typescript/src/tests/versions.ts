import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { withCopy } from '../clone.js'
import { EntityCache, type History, type HistoryAfter } from '../index.js'
import { quiet } from './broker.js'

test('competing updates do not overdraw, and a transaction takes effect once', async () => {
  const leat = quiet()
  const name = 'accounts'
  await leat.declare(name, { kind: 'stream', policy: { versioned: true } })
  const open = () => leat.append(name, '..', Array(1001).fill(1), { expectedVersion: 0, dedupId: 'opening' })
  await open()
  await open()
  const withdraw = ({ messages }: History<number>) => (messages.reduce((sum, m) => sum + m.payload, 0) >= 400 ? [-400] : [])
  await Promise.all([1, 2, 3, 4].map(() => leat.update(name, '..', withdraw)))
  const { first, version, messages } = await leat.load(name, '..')
  assert.deepEqual([first, version, messages.length], [1, 1003, 1003])
  await assert.rejects(leat.append(name, 'other', [1], { expectedVersion: 0, expectedVersions: { '..': 1 } }), /version_conflict/)
  await assert.rejects(
    leat.update(name, undefined as never, () => [1]),
    /key must be/,
  )

  await leat.call('put', '/v1/streams/{name}/points/{point}', { path: { name, point: 'p' }, body: { from: 'earliest' } })
  assert.equal(await leat.failPoint(name, 'p', 0, 'not yet'), 'retry')
  for (const duplicate of [false, true]) {
    assert.equal((await leat.transact({ commit: [{ stream: name, point: 'p', offset: 0 }] })).duplicate, duplicate)
  }
  assert.equal((await leat.waitForPoint(name, 'p', 0)).next, 1)
})

test('a state keeps its classes, and shares only what cannot be copied', async () => {
  class Secret {
    #amount = 7
    get amount() {
      return this.#amount
    }
  }
  class Account {
    amounts = new Map([['ann', [100]]])
    opened = new Date(1)
    parts = { secret: new Secret(), format: String }
    add(amount: number) {
      return this.amounts.get('ann')?.push(amount)
    }
  }
  const leat = quiet()
  const name = 'copied-states'
  await leat.declare(name, { kind: 'stream', policy: { versioned: true } })
  await leat.append(name, 'ann', [100], { expectedVersion: 0 })
  const state = new Account()
  const seen: unknown[] = []
  const decide = async ({ snapshot }: HistoryAfter<number, Account>) => {
    if (seen.push([snapshot?.state.add(1), snapshot?.state.parts.secret.amount, snapshot?.state.opened.getTime()]) === 1) {
      await leat.publish(name, 1, { key: 'ann' })
    }
    return [1]
  }
  await leat.update(name, 'ann', decide, { snapshot: { version: 1, state } })
  assert.deepEqual(seen, Array(2).fill([2, 7, 1]))
  assert.deepEqual(state, new Account())
  assert.throws(() => new EntityCache({ initial: state, fold: (same) => same }), /cannot be copied/)
})

test('a cache shares no closure, and keeps constants and ordinary classes', async () => {
  const counter = (count = 0) => ({ add: () => ++count })
  const cloning = (count = 0): object => ({ add: () => ++count, clone: () => cloning(count) })
  const cacheOf = <S>(initial: S) => new EntityCache<number, S>({ initial, fold: (same) => same })
  assert.throws(() => cacheOf(counter()), /cannot be copied/)
  cacheOf(cloning())

  const open = Object.freeze({ name: 'open' })
  class Account {
    status = open
    books = Object.freeze({ amounts: [100] })
    constructor(fields: object) {
      Object.assign(this, fields)
    }
  }
  const leat = quiet()
  await leat.declare('constants', { kind: 'stream', policy: { versioned: true } })
  const cache = cacheOf(new Account({ owner: 'ann' }))
  const seen: unknown[] = []
  for (let n = 0; n < 2; n++) {
    await leat.update('constants', 'ann', ({ state }) => [seen.push([state.status === open, state.books.amounts.push(1)])], {
      cache,
    })
  }
  assert.deepEqual(seen, Array(2).fill([true, 2]))
})

test('a cache works with snapshots and a decoder', async () => {
  const leat = quiet()
  const name = 'cached-states'
  for (const stream of [name, `${name}.snapshots`]) {
    await leat.declare(stream, { kind: 'stream', policy: { versioned: true } })
  }
  const cache = new EntityCache<number, number>({
    snapshots: { stream: `${name}.snapshots`, every: 3, initial: 0, fold: (total, { payload }) => total + payload },
  })
  const states: number[] = []
  for (let n = 0; n < 7; n++) {
    await leat.update(name, 'ann', ({ state }) => (states.push(state) ? [1] : []), { cache, decode: (one) => 2 * Number(one) })
  }
  assert.deepEqual(states, [0, 2, 4, 6, 8, 10, 12])
  const { messages } = await leat.load(`${name}.snapshots`, 'ann', { decode: (stored) => Object(stored).state })
  assert.equal(messages.at(-1)?.payload, 12)
})

test('a history is before a gap until the next append', async (t) => {
  const leat = quiet()
  const name = 'before-gap'
  for (const stream of [name, `${name}.snapshots`]) {
    await leat.declare(stream, { kind: 'stream', policy: { versioned: true } })
  }
  await leat.append(name, 'ann', [100], { expectedVersion: 0 })

  const send = fetch
  t.mock.method(globalThis, 'fetch', async (url: string, init: RequestInit) => {
    if (!url.includes(`/streams/${name}/keys/`)) {
      return send(url, init)
    }
    const page = Object(await (await send(url, init)).json())
    return Response.json(page.version === 1 ? { ...page, beforeGap: true } : page)
  })
  assert.equal((await leat.load(name, 'ann')).beforeGap, true)
  assert.equal((await leat.load(name, 'ann', { snapshot: { version: 1, state: 100 } })).beforeGap, true)

  const cache = new EntityCache<number, number>({
    snapshots: { stream: `${name}.snapshots`, initial: 0, fold: (total, { payload }) => total + payload },
  })
  const seen: unknown[] = []
  const flagOf = (history: History) => ('beforeGap' in history ? history.beforeGap : 'absent')
  // The first update loads the key and appends nothing. The others decide on the cached state.
  for (const payloads of [[], [1], [1]]) {
    await leat.update(name, 'ann', (history) => (seen.push(flagOf(history)) ? payloads : []), { cache })
  }
  assert.deepEqual(seen, [true, true, 'absent'])
  assert.equal(flagOf(await leat.load(name, 'ann')), 'absent')
})

test('a constant in a state is still that constant, and a retry sees no change', async () => {
  class Status {
    static readonly open = new Status('open')
    constructor(readonly label: string) {}
  }
  class Wallet {
    balance = 100
  }
  class Counter {
    count = 0
    add() {
      return ++this.count
    }
  }
  const [frozen, limit, mark] = [new Status('frozen'), Object.freeze({ most: 5 }), Symbol()]
  const leat = quiet()
  const name = 'constant-states'
  await leat.declare(name, { kind: 'stream', policy: { versioned: true } })
  await leat.append(name, 'ann', [100], { expectedVersion: 0 })
  const build = () => ({ statuses: new Set([frozen]), limit, mark, wallet: new Wallet(), counter: new Counter(), amounts: [1] })
  const snapshot = { version: 1, state: build() }
  const seen: unknown[] = []
  let last = build()
  const decide = async (history: HistoryAfter<number, typeof last>) => {
    last = history.snapshot?.state as typeof last
    const constants = last.statuses.has(frozen) && last.limit === limit && last.mark === mark
    seen.push([constants, ++last.wallet.balance, last.counter.add(), last.amounts.push(2)])
    assert.deepEqual(await Promise.resolve().then(() => snapshot.state), build())
    await leat.publish(name, 1, { key: 'ann', dedupId: 'rival' })
    return [1]
  }
  await leat.update(name, 'ann', decide, { snapshot })
  assert.deepEqual(seen, Array(3).fill([true, 101, 1, 2])) // one call is repeated for the wallet, and one for the rival
  assert.deepEqual([last.wallet.balance, snapshot.state], [101, build()])

  const once = { snapshot: { version: 1, state: frozen } }
  assert.deepEqual(await leat.update(name, 'ann', ({ snapshot }) => (snapshot?.state === frozen ? [] : [1]), once), [])

  const cache = new EntityCache({ initial: { status: Status.open }, fold: (same) => same })
  for (let n = 0; n < 2; n++) {
    assert.equal((await leat.update(name, 'bob', ({ state }) => (state.status === Status.open ? [1] : []), { cache })).length, 1)
  }
})

test('overlapping calls that change one snapshot leave it as it was', async () => {
  class Wallet {
    balance = 100
  }
  const wallet = new Wallet()
  const withdraw = async (own: Wallet) => {
    await setImmediate()
    own.balance -= 70
    const { balance } = own
    await setImmediate()
    return balance
  }
  const first = withCopy(wallet, withdraw)
  await setImmediate()
  const second = withCopy(wallet, withdraw) // begins while the first has changed the wallet
  assert.deepEqual([await first, await second, wallet.balance], [30, 30, 100])
})
