import assert from 'node:assert/strict'
import { test } from 'node:test'
import { EntityCache, type History } from '../index.js'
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
