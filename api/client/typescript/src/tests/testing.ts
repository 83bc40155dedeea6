// Tests of the test kit (TestBroker). Publishing inside the caller's database transaction is also tested here, because
// the kit makes it easy to observe.

import assert from 'node:assert/strict'
import { join } from 'node:path'
import { type TestContext, test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import type { Delivery, PublishOptions } from '../index.js'
import { message, TestBroker } from '../testing.js'
import { broker as ordinary, quiet, root } from './broker.js'

async function kit(t: TestContext): Promise<TestBroker> {
  process.env.LEAT_PROGRAM = join(root, 'bin/leat')
  const broker = await TestBroker.create(t)
  await broker.client.declare('jobs', { policy: { maxDeliveries: 2, retry: { baseDelay: '1h', maxDelay: '1h' } } })
  await broker.client.declare('results')
  return broker
}

test('the kit drains, skips, waits and asserts', async (t) => {
  const broker = await kit(t)
  const work = async ({ payload }: Delivery<number>) => {
    if (payload === 0) {
      throw new Error('no zero')
    }
    await broker.client.publish('results', { n: payload, more: true })
  }
  await broker.publish('jobs', 0)
  await broker.publish('jobs', 1)
  await broker.publish('jobs', 2, { delay: '1d' })
  assert.equal(await broker.drain('jobs', work), 2 + 1)
  assert.equal(await broker.skipDelays(), 1)
  assert.equal(await broker.drain('jobs', work), 1)
  await broker.assertPublished('results', { n: 1 }, { n: 2 })
  await assert.rejects(broker.assertPublished('results'), /but it got 2 messages.*"n":1.*dead letters.*no zero/s)
  await assert.rejects(broker.drain('typo', work), /channel_not_found/)
  await broker.publish('jobs', 3)
  const check = () => assert.fail('wrong payload')
  await assert.rejects(broker.drain('jobs', check), /wrong payload/)

  const client = quiet(broker.url)
  broker.start((signal) => client.consume('jobs', ({ attempt }) => assert.equal(attempt, 2), { signal }))
  await broker.wait(await broker.publish('jobs', 3))
  assert.equal((await broker.published('jobs')).at(-1)?.state, 'acked')
  broker.start(() => Promise.reject(new Error('crashed')))
  broker.start((signal) => sleep(3_600_000, null, { signal }))
  await assert.rejects(broker.close(), /crashed/)
  await broker.close() // a worker that rejects because close aborted it is not a failure

  broker.timeout = 1
  broker.start(() => new Promise(() => {}))
  await assert.rejects(broker.close(), /does not stop/)
})

test('publishTx stores the same message as publish, or none', async (t) => {
  const broker = await kit(t)
  const db = new pg.Client(broker.databaseUrl)
  await db.connect()
  try {
    await db.query('begin')
    await broker.client.publishTx(db, 'results', 'rolled back')
    await db.query('rollback')
    const cases: [unknown, PublishOptions][] = [
      [{ n: 2n ** 70n }, { key: 'ann', headers: { a: 1 }, priority: 2, delay: '1w2d', ttl: 'P30D' }],
      ['\\x41 ü', { contentType: 'text/plain', delay: '1h30m' }],
      [new Uint8Array([0, 255]), {}],
      [null, {}],
    ]
    for (const [payload, options] of cases) {
      await broker.client.publishTx(db, 'results', payload, options)
      await broker.publish('results', payload, options)
    }
    const hours = (time?: string) => time && Math.round((Date.parse(time) - Date.now()) / 1_800_000) / 2
    const seen = (await broker.published('results')).map((m) => {
      return [m.raw, m.key, m.headers, m.contentType, m.priority, hours(m.dueAt), hours(m.expiresAt)]
    })
    assert.equal(seen.length, 2 * cases.length)
    for (let i = 0; i < seen.length; i += 2) {
      assert.deepEqual(seen[i], seen[i + 1])
    }

    await db.query('begin')
    assert.equal(await broker.client.cancelTx(db, 'results', 'ann'), 2)
    await db.query('rollback')
    assert.equal(await broker.client.cancel('results', 'ann'), 2)
    assert.equal(await broker.client.cancelTx(db, 'results', 'ann'), 0)

    const job = await broker.publish('jobs', 1)
    await broker.drain('jobs', () => broker.client.publishTx(db, 'results', 'effect'))
    const automatic = 'getBuiltinModule' in process
    assert.deepEqual((await broker.published('results')).at(-1)?.causedBy, automatic ? [job] : undefined)
    await assert.rejects(broker.client.publishTx(new pg.Pool(), 'results', 1), /pool/)
    await assert.rejects(broker.client.publishTx(db, 'results', 1, { delay: '5000' }), /with a unit/)
    for (const ttl of ['-5m', '1M']) {
      await assert.rejects(broker.client.publishTx(db, 'results', 1, { ttl }), TypeError)
    }
    await assert.rejects(broker.client.publishTx(db, 'typo', 1), { code: 'LE002' })
  } finally {
    await db.end()
  }
})

test('a message for a unit test has been through JSON', () => {
  const [first, second] = [message({ at: new Date(0) }, { key: 'ann' }), message(new Uint8Array([255]))]
  assert.deepEqual([first.payload, first.key, first.attempt], [{ at: '1970-01-01T00:00:00.000Z' }, 'ann', 1])
  assert.deepEqual(second.payload, new Uint8Array([255]))
  assert.notEqual(first.messageId, second.messageId)
})

test('the kit says how to get a sandbox, and leaves an ordinary broker alone', async (t) => {
  t.after(() => delete process.env.LEAT_SANDBOX_URL)
  process.env.LEAT_PROGRAM = join(root, 'bin/missing')
  await assert.rejects(TestBroker.create(), /Install leat/)
  process.env.LEAT_SANDBOX_URL = ordinary.url
  await assert.rejects(TestBroker.create(), /not a leat sandbox/)
})
