// Tests of the test kit (TestBroker). Publishing inside the caller's database transaction is also tested here, because
// the kit makes it easy to observe.

import assert from 'node:assert/strict'
import { join } from 'node:path'
import { type TestContext, test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { z } from 'zod'
import type { Database, Delivery, PublishOptions, StreamMessage } from '../index.js'
import { Expected, message, TestBroker } from '../testing.js'
import { broker as ordinary, quiet, root } from './broker.js'
import { type Any, libraries } from './databases.js'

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
  broker.timeout = 3_600_000
  broker.start(() => Promise.reject(new Error('died')))
  await assert.rejects(broker.wait(await broker.publish('results', 1)), /died/)
  await broker.wait(await broker.publish('jobs', 3))
  broker.start(() => Promise.reject(new Error('crashed')))
  broker.start((signal) => sleep(3_600_000, null, { signal }))
  await assert.rejects(broker.close(), /crashed/)
  await broker.close() // a worker that rejects because close aborted it is not a failure

  broker.timeout = 1
  broker.start(() => new Promise(() => {}))
  await assert.rejects(broker.close(), /does not stop/)
})

test('the kit skips some time, checks details, and drains streams', async (t) => {
  const broker = await kit(t)
  await broker.publish('jobs', 'old', { key: 'ann', delay: '1d' })
  await broker.client.replace('jobs', 'remind', { key: 'ann', delay: '3d', headers: { n: 1 } })
  assert.deepEqual([await broker.skipDelays('2d'), await broker.skipDelays('1d')], [0, 1])
  await broker.assertUncancelled('jobs', new Expected('remind', { key: 'ann', delay: '3d', headers: { n: 1 } }))
  await assert.rejects(broker.assertPublished('jobs', 'old', new Expected('remind', { key: 'bob' })), /key "bob"/)

  await broker.client.declare('sales', { kind: 'stream' })
  await broker.publish('sales', 30)
  assert.equal(await broker.drain('sales', () => {}, { point: 'reader' }), 1)
  const pool = new pg.Pool({ connectionString: broker.databaseUrl })
  try {
    const apply = (tx: Database, { payload }: StreamMessage) => tx.query(`create table sold as select ${payload} as n`)
    assert.equal(await broker.drain('sales', apply, { point: 'projector', pool }), 1)
    assert.deepEqual((await pool.query('table sold')).rows, [{ n: 30 }])
  } finally {
    await pool.end()
  }
})

test('the kit drains with a decoder', async (t) => {
  const broker = await kit(t)
  const decode = z.string().transform((text) => text.length)
  const got: number[] = []
  await broker.client.declare('words', { kind: 'stream' })
  await Promise.all([broker.publish('jobs', 0), broker.publish('jobs', 'a'), broker.publish('words', 'ab')])
  assert.equal(await broker.drain('jobs', ({ payload }) => got.push(payload), { decode }), 1)
  await broker.drain('words', ({ payload }) => got.push(payload), { point: 'reader', decode })
  const pool = new pg.Pool({ connectionString: broker.applicationUrl })
  try {
    await broker.drain('words', (_, { payload }) => got.push(payload), { point: 'projector', pool, decode })
  } finally {
    await pool.end()
  }
  assert.deepEqual(got, [1, 2, 2])
})

test('the kit drains a projector of each ORM', async (t) => {
  const broker = await kit(t)
  await broker.client.declare('sales', { kind: 'stream' })
  await broker.publish('sales', 30)
  const pool = new pg.Pool({ connectionString: broker.applicationUrl })
  try {
    for (const [name, make] of Object.entries(libraries)) {
      const { database, query } = await make(pool)
      const apply = (tx: Any, { payload }: StreamMessage) => query(tx, `create table sold_${name} as select ${payload} as n`)
      assert.equal(await broker.drain('sales', apply, { point: name, pool: database }), 1)
      assert.deepEqual((await pool.query(`table sold_${name}`)).rows, [{ n: 30 }])
    }
  } finally {
    await pool.end()
  }
})

test('a large payload keeps its exact text', () => {
  const payload = { text: 'ü"\\'.repeat(5000), n: 2n ** 70n }
  const headers = { payload: [2n ** 63n] }
  const got = message(payload, { headers })
  assert.deepEqual([got.payload, got.headers], [payload, headers])
  assert.deepEqual(message(1, { headers, bigints: false }).headers, { payload: [2 ** 63] })
  assert.equal(new TextDecoder().decode(got.raw), `{"text":${JSON.stringify(payload.text)},"n":${payload.n}}`)
})

test('a state that JSON would change gets no snapshot, and a filter has no gaps', async (t) => {
  const broker = await kit(t)
  const client = quiet(broker.url)
  for (const name of ['visits', 'visits.snapshots']) {
    await client.declare(name, { kind: 'stream', policy: { versioned: true } })
  }
  const snapshots = { stream: 'visits.snapshots', every: 1, initial: { at: 0 as unknown }, fold: () => ({ at: new Date(1) }) }
  for (const _ of [1, 2, 3]) {
    await client.update('visits', 'ann', ({ state }) => [Number(state.at)], { snapshots, allowTrimmed: false })
  }
  await broker.assertPublished('visits', 0, 1, 1)
  await broker.assertPublished('visits.snapshots')
  await assert.rejects(client.purgeDeadLetters('jobs', { key: undefined, reason: 'rejected' }), TypeError)
  await assert.rejects(client.purgeDeadLetters('jobs', {}), { status: 422 })
})

test('a snapshot keeps large numbers and bigints apart', async (t) => {
  const broker = await kit(t)
  for (const name of ['sums', 'sums.snapshots']) {
    await broker.client.declare(name, { kind: 'stream', policy: { versioned: true } })
  }
  const folded = [1e18, 10n ** 18n]
  const fold = t.mock.fn((_: unknown[], { payload }: { payload: unknown }): unknown[] => [1e18, payload])
  const snapshots = { stream: 'sums.snapshots', every: 1, initial: [1e18] as unknown[], fold }
  await broker.client.append('sums', 'ann', [10n ** 18n], { expectedVersion: 0 })
  for (const _ of ['from the event', 'from the snapshot']) {
    const decide = ({ state }: { state: unknown[] }) => {
      assert.deepEqual(state, folded)
      return []
    }
    await broker.client.update('sums', 'ann', decide, { snapshots })
  }
  assert.equal(fold.mock.callCount(), 1)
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
    assert.deepEqual((await broker.published('results')).at(-1)?.causedBy, [job])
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

test('a message for a unit test has been through JSON', async () => {
  const [first, second] = [message({ at: new Date(0) }, { key: 'ann' }), message(new Uint8Array([255]))]
  assert.deepEqual([first.payload, first.key, first.attempt], [{ at: '1970-01-01T00:00:00.000Z' }, 'ann', 1])
  assert.deepEqual(second.payload, new Uint8Array([255]))
  assert.notEqual(first.messageId, second.messageId)
  assert.equal((await message(new Date(7), { decode: z.coerce.date() })).payload.getTime(), 7)
})

test('the kit says how to get a sandbox, and leaves an ordinary broker alone', async (t) => {
  t.after(() => delete process.env.LEAT_SANDBOX_URL)
  process.env.LEAT_PROGRAM = join(root, 'bin/missing')
  await assert.rejects(TestBroker.create(), /Install leat/)
  process.env.LEAT_SANDBOX_URL = ordinary.url
  await assert.rejects(TestBroker.create(), /not a leat sandbox/)
})
