// How update copies states: with the program's own functions, and by default.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { EntityCache, type Snapshot } from '../index.js'
import { quiet } from './broker.js'

/** The client remembers which classes have changed, so each test has its own. */
async function setup(stream: string) {
  class Wallet {
    static readonly standard = new Wallet()
    static readonly constant = new Wallet()
    balance = 100
    limit = 0
  }
  const leat = quiet()
  await leat.declare(stream, { kind: 'stream', policy: { versioned: true } })
  await leat.append(stream, 'ann', [50], { expectedVersion: 0 })
  const stored = async (key = 'ann') => (await leat.load(stream, key)).messages.map(({ payload }) => payload)
  const update = <S>(snapshot: Snapshot<S>, decide: (state: S) => number[] | Promise<number[]>, clone?: (state: S) => S) =>
    leat.update<number, S>(stream, 'ann', (history) => decide(history.snapshot?.state as S), { snapshot, clone })
  return { leat, stream, Wallet, stored, update }
}

test('own functions replace the guess about constants', async () => {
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
  assert.throws(() => new EntityCache({ makeInitial, fold: (same) => same }), /needs clone/)
})

test('keys share no static member that the fold changes', async () => {
  for (const keys of [
    ['ann', 'bob', 'bob', 'eve'],
    ['bob', 'bob', 'ann', 'eve'],
  ]) {
    const { leat, stream, Wallet, stored } = await setup(`static-${keys[0]}`)
    const initial = { wallet: Wallet.standard, constant: Wallet.constant }
    const cache = new EntityCache<number, typeof initial>({
      initial,
      fold(state, { payload }) {
        state.wallet.balance += payload
        return state
      },
    })
    for (const key of keys) {
      await leat.update(stream, key, ({ state }) => (state.constant === Wallet.constant ? [state.wallet.balance] : []), { cache })
    }
    assert.deepEqual((await Promise.all(['ann', 'bob', 'eve'].map(stored))).flat(), [50, 150, 100, 200, 100])
    assert.equal(Wallet.standard.balance, 100)
  }
})

test("a decision's changes are taken back, and the application's remain", async () => {
  for (const early of [false, true]) {
    const { Wallet, stored, update } = await setup(`two-changes-${early}`)
    const state = { wallet: new Wallet(), constant: new Wallet() }
    let calls = 0
    const meanwhile = () => calls++ === 0 && Object.assign(state.wallet, { limit: 500 })
    for (let n = 0; n < 2; n++) {
      await update({ version: 1, state }, async ({ wallet, constant }) => {
        wallet.balance -= 70
        await (early ? meanwhile() : setImmediate().then(meanwhile))
        wallet.balance -= 5
        return constant === state.constant ? [wallet.balance + wallet.limit] : []
      })
    }
    assert.deepEqual([await stored(), { ...state.wallet }], [[50, 25, 525], { balance: 100, limit: 500 }])
  }
})

test('nothing is stored if both have changed a field', async () => {
  const { Wallet, stored, update } = await setup('one-field')
  const state = new Wallet()
  const decide = async (own: typeof state) => {
    await setImmediate()
    own.balance -= 70
    state.balance = 500
    return [1]
  }
  await assert.rejects(update({ version: 1, state }, decide), /Wallet.*clone/)
  assert.deepEqual([await stored(), state.balance], [[50], 500])
})

test('a later change to the state that a decision got leads to no wrong event', async () => {
  const { Wallet, stored, update } = await setup('kept-state')
  const snapshot = { version: 1, state: new Wallet() }
  let kept = new Wallet()
  const pay = (amount: number) =>
    update(snapshot, (state) => {
      kept = state
      return state.balance >= amount ? [-amount] : []
    })
  await pay(1)
  kept.balance += 50
  await pay(120)
  await pay(2)
  await assert.rejects(
    update(snapshot, ({ balance }) => [balance]),
    /Wallet.*clone/,
  )
  snapshot.version = 3
  await pay(130)
  assert.deepEqual(await stored(), [50, -1, -2, -130])
})

test('concurrent decisions each change their own state', async () => {
  const { Wallet, stored, update } = await setup('concurrent-copies')
  const snapshot = { version: 1, state: new Wallet() }
  const pay = (amount: number) =>
    update(snapshot, async (own) => {
      await setImmediate()
      own.balance -= amount
      return [own.balance]
    })
  await Promise.all([10, 20, 30].map(pay))
  assert.deepEqual([(await stored()).sort(), snapshot.state.balance], [[50, 70, 80, 90], 100])
})
