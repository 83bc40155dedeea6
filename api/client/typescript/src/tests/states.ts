// How update makes and copies states, and which snapshots it starts from.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import { EntityCache, type Snapshot } from '../index.js'
import { quiet } from './broker.js'

async function setup(stream: string) {
  const leat = quiet()
  for (const name of [stream, `${stream}.s`]) {
    await leat.declare(name, { kind: 'stream', policy: { versioned: true } })
  }
  await leat.append(stream, 'ann', [50], { expectedVersion: 0 })
  const stored = async (key = 'ann') => (await leat.load(stream, key)).messages.map(({ payload }) => payload)
  const update = <S>(snapshot: Snapshot<S>, decide: (state: S) => number[] | Promise<number[]>, clone?: (state: S) => S) =>
    leat.update<number, S>(stream, 'ann', (history) => decide(history.snapshot?.state as S), { snapshot, clone })
  return { leat, stream, stored, update }
}

test('a clone function decides what states share', async () => {
  const { leat, stream, stored, update } = await setup('own-copies')
  class Account {
    #balance = 0
    add(amount: number) {
      this.#balance += amount
      return this
    }
    get balance() {
      return this.#balance
    }
  }
  const [makeInitial, clone] = [() => new Account(), (account: Account) => new Account().add(account.balance)]
  const cache = new EntityCache<number, Account>({ makeInitial, clone, fold: (account, { payload }) => account.add(payload) })
  const snapshot = { version: 1, state: new Account() }
  for (let n = 0; n < 3; n++) {
    await leat.update(stream, 'bob', ({ state }) => [state.add(1).balance], { cache })
    await update(snapshot, (state) => [state.add(1).balance], clone)
  }
  assert.deepEqual(await stored('bob'), [1, 2, 4])
  assert.deepEqual(await stored(), [50, 1, 1, 1])
  assert.throws(() => new EntityCache({ makeInitial, fold: (same) => same }), /clone: structuredClone/)
})

test('keys do not share an initial state', async () => {
  const { leat, stream, stored } = await setup('initial-states')
  const initial = { amounts: [1] }
  const fold = (state: typeof initial, { payload }: { payload: number }) => {
    state.amounts.push(payload)
    return state
  }
  const decide = ({ state }: { state: typeof initial }) => [state.amounts.splice(0).length]
  const cache = new EntityCache({ initial, clone: structuredClone, fold })
  for (const key of ['ann', 'bob']) {
    await leat.update(stream, key, decide, { cache })
    await leat.update(stream, key, decide, { cache })
    await leat.update(stream, key, decide, { snapshots: { stream: `${stream}.s`, initial, fold } })
  }
  assert.deepEqual([await stored(), await stored('bob'), initial], [[50, 2, 3, 4], [1, 2, 3], { amounts: [1] }])

  for (const other of [new Map(), { opened: new Date() }, new (class Account {})(), [String]]) {
    const snapshots = { stream: `${stream}.s`, initial: other, fold: () => other }
    await assert.rejects(
      leat.update(stream, 'eve', () => [1], { snapshots }),
      /plain JSON/,
    )
  }
})

test('a primitive that the fold turns into an object needs a clone function too', async () => {
  const { leat, stream, stored } = await setup('growing-states')
  const cache = new EntityCache<number, number[] | null>({ initial: null, fold: (_, { payload }) => [payload] })
  for (const key of ['ann', 'bob']) {
    await assert.rejects(
      leat.update(stream, key, () => [1], { cache }),
      /needs a clone function/,
    )
  }
  assert.deepEqual([await stored(), await stored('bob')], [[50], []])
})

test('new events are folded on a state that decide has not changed', async () => {
  const { leat, stream, stored } = await setup('untouched-states')
  await leat.append(stream, 'bob', [[1]], { expectedVersion: 0 })
  const fold = (amounts: number[] | null, { payload }: { payload: number[] }) => {
    assert.notEqual(amounts?.length, 0)
    return amounts?.concat(payload) ?? payload
  }
  const snapshots = { stream: `${stream}.s`, initial: null, fold }
  await leat.update<number[], number[] | null>(stream, 'bob', ({ state }) => [state?.splice(0) ?? []], { snapshots })
  assert.deepEqual(await stored('bob'), [[1], [1]])
})

test('a snapshot is ignored once the initial state has other fields', async () => {
  const { leat, stream } = await setup('changed-states')
  const folds = async (initial: object, state: object) => {
    let folded = 0
    const snapshots = { stream: `${stream}.s`, every: 1, initial, fold: () => (++folded ? state : initial) }
    await leat.update(stream, 'ann', () => [], { snapshots })
    return folded
  }
  const programs: [object, object][] = [
    [{ balance: 0, shops: { a: 0 } }, { shops: { b: 1 } }], // a fold may delete fields
    [{ balance: 0, shops: {}, frozen: false }, { frozen: true }],
    [{ balance: 0n, shops: {} }, { balance: 2n ** 60n }],
  ]
  for (const program of programs) {
    assert.deepEqual([await folds(...program), await folds(...program)], [1, 0])
  }
})
