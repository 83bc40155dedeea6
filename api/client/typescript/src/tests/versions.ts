import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { History } from '../index.js'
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
