// What the ORMs need beyond the shared scenarios, which driver_transactions.ts runs.

import assert from 'node:assert/strict'
import { type TestContext, test } from 'node:test'
import { sql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import { integer, pgSchema, withReplicas } from 'drizzle-orm/pg-core'
import knex from 'knex'
import { CamelCasePlugin, Kysely, PostgresDialect } from 'kysely'
import pg from 'pg'
import { type Client, type Database, Inbox, type StreamMessage } from '../index.js'
import type { TestBroker } from '../testing.js'
import { broker, quiet, until } from './broker.js'
import { type Any, libraries, prisma } from './databases.js'

/** Makes a schema with a table orders, and a queue and a stream, all named after the test. */
async function setup(t: TestContext, name: string) {
  const client = quiet()
  const { databaseUrl: connectionString } = await client.call('get', '/v1/status', {})
  const pool = new pg.Pool({ connectionString, options: `-c search_path=${name}` })
  t.after(() => pool.end())
  await pool.query(`create schema ${name}; create table ${name}.orders (order_id integer)`)
  await client.declare(name)
  await client.declare(`${name}.log`, { kind: 'stream' })
  const orders = async () => (await pool.query(`select order_id from ${name}.orders order by 1`)).rows.map((row) => row.order_id)
  return { client, pool, connectionString, orders, inbox: new Inbox('shop', `${name}.it's $1?`) }
}

async function waiting(client: Client, name: string) {
  return (await client.call('get', '/v1/queues/{name}/messages', { path: { name } })).messages
}

const fail = () => Promise.reject(new Error('no order 7'))

for (const [name, make] of Object.entries(libraries)) {
  test(`${name}: publish, cancel and the inbox commit with the application's transaction`, async (t) => {
    const queue = `joined_${name}`
    const { client, pool, orders, inbox } = await setup(t, queue)
    const { database, query, transaction, pass = (tx) => tx } = await make(pool)
    await inbox.create(database)
    const cause = await client.publish(`${queue}.log`, 0)
    const key = '2031-01-01T00:00:00Z'
    const options = {
      key,
      priority: 3,
      deliverAt: new Date(key) as never,
      causedBy: [Number(cause.messageId)],
      headers: { q: '$1?' },
    }
    const order = (n: number) => (tx: Any) => query(tx, `insert into ${queue}.orders values (${n})`)
    const work = async (given: Any) => {
      const tx = pass(given)
      await client.publishTx(tx, queue, 'old', { key, delay: '1h' })
      assert.equal(await client.cancelTx(tx, queue, key), 1)
      await client.publishTx(tx, queue, { n: 1 }, options)
      const outcomes = await Promise.all([
        inbox.once(tx, 'a', (inner) => order(7)(inner).then(fail)).catch(() => 'failed'),
        inbox.once(tx, 'b', (inner) => order(1)(inner).then(() => inbox.once(tx, 'c', order(2)))),
        inbox.once(tx, 'b', order(7)),
        inbox.once(tx, 'a', order(3)),
      ])
      assert.deepEqual(outcomes, ['failed', true, false, true])
    }
    await assert.rejects(
      transaction((tx) => work(tx).then(fail)),
      /no order 7/,
    )
    assert.deepEqual([await orders(), await waiting(client, queue)], [[], []])
    await transaction(work)
    assert.deepEqual(await orders(), [1, 2, 3])
    const stored = (await waiting(client, queue)).map((m) => [m.payload, m.routingKey, m.priority, Object(m.headers).q])
    assert.deepEqual(stored, [[{ n: 1 }, key, 3, '$1?']])
    assert.equal(await inbox.prune(database, '0 seconds'), 3)

    const failure = (messageId: number, ...queues: string[]) => {
      const deaths = queues.map((queue, n) => ({ queue, reason: 'rejected', at: String(queues.length - n), count: 1 }))
      const copy = { messageId, originMessageId: 1, log: 'a', channel: 'errors', publishedTo: 'orders' }
      return inbox.once(database, Object.assign(copy, { headers: { 'leat-deaths': deaths } }), () => {})
    }
    assert.deepEqual([await failure(2, 'billing'), await failure(3, 'shipping')], [true, true])
    assert.deepEqual([await failure(2, 'billing'), await failure(4, 'errors', 'billing')], [false, false])

    await assert.rejects(client.publishTx(database, queue, 1), /outside your transaction: pass the ORM's transaction/)
    await assert.rejects(client.cancelTx(database, queue, key), /outside your transaction/)
    await transaction((tx) =>
      assert.rejects(client.project(queue, 'p', fail, { pool: pass(tx) }), /needs a pool, not a transaction/),
    )
  })
}

/** Publishes the orders 2 and 3 to a stream. The signal aborts when a handler has seen the last. */
async function twoEvents(client: Client, stream: string) {
  const stop = new AbortController()
  await client.publish(stream, 2)
  await client.publish(stream, 3)
  return { signal: stop.signal, seen: (n: number) => n === 3 && stop.abort() }
}

test('a handler gets a typed transaction of Drizzle', async (t) => {
  const { client, pool, orders, inbox } = await setup(t, 'typed_drizzle')
  const table = pgSchema('typed_drizzle').table('orders', { id: integer('order_id') })
  const primary = drizzle(pool, { schema: { table } })
  const db = withReplicas(primary, [drizzle.mock({ schema: { table } }) as never])
  await inbox.create(db)
  await inbox.once(db, '1', async (tx) => {
    await tx.insert(table).values({ id: 1 })
    await assert.rejects(tx.transaction((inner) => inner.insert(table).values({ id: 7 }).then(fail)))
    assert.deepEqual(await tx.query.table.findMany(), [{ id: 1 }])
    await client.publishTx(tx, 'typed_drizzle', 1)
    // @ts-expect-error: the schema has no such table
    assert.equal(tx.query.other, undefined)
  })
  await assert.rejects(
    inbox.once(db, '2', (tx) => tx.rollback()),
    /Rollback/,
  )
  const { signal, seen } = await twoEvents(client, 'typed_drizzle.log')
  await client.project(
    'typed_drizzle.log',
    'p',
    async (tx, { payload }: StreamMessage<number>) => {
      await tx.insert(table).values({ id: payload })
      seen(payload)
    },
    { pool: db, signal, table: 'typed_drizzle.offsets' },
  )
  assert.deepEqual(await orders(), [1, 2, 3])
  await client.rebuildKeys('typed_drizzle.log', 'p', (tx, { payload }) => tx.insert(table).values({ id: payload }), {
    pool: db,
    table: 'typed_drizzle.offsets',
    keys: [''],
    deleteRows: (tx) => tx.delete(table),
    decode: (payload: unknown) => 10 * Number(payload),
  })
  assert.deepEqual(await orders(), [20, 30])
})

test('a handler gets a typed transaction of Kysely, with its plugins', async (t) => {
  const { client, pool, orders, inbox } = await setup(t, 'typed_kysely')
  const config = { dialect: new PostgresDialect({ pool }), plugins: [new CamelCasePlugin()] }
  const db = new Kysely<{ orders: { orderId: number } }>(config).withSchema('typed_kysely')
  await inbox.create(db)
  await inbox.once(db, '1', async (tx) => {
    assert.equal(tx.isTransaction satisfies true, true)
    await tx.executeQuery(tx.insertInto('orders').values({ orderId: 1 }))
    // @ts-expect-error: the schema has no such table
    tx.selectFrom('other')
  })
  const controlled = await db.startTransaction().execute()
  await inbox.once(controlled, '2', (tx) => tx.insertInto('orders').values({ orderId: 7 }).execute())
  await controlled.rollback().execute()
  const { signal, seen } = await twoEvents(client, 'typed_kysely.log')
  await client.project(
    'typed_kysely.log',
    'p',
    async (tx, { payload }: StreamMessage<number>) => {
      await tx.insertInto('orders').values({ orderId: payload }).execute()
      seen(payload)
    },
    { pool: db, signal, table: 'typed_kysely.offsets' },
  )
  assert.deepEqual(await orders(), [1, 2, 3])
})

test('a handler gets a typed transaction of Knex, on the pool of Knex', async (t) => {
  const { client, connectionString, orders, inbox } = await setup(t, 'typed_knex')
  const postProcessResponse = (result: Any) => result?.rows ?? result
  const db = knex({ client: 'pg', connection: { connectionString }, searchPath: 'typed_knex', postProcessResponse })
  t.after(() => db.destroy())
  await inbox.create(db)
  await assert.rejects(inbox.once(db, '1', (tx) => tx.raw('select pg_terminate_backend(pg_backend_pid())')))
  await inbox.once(db, '1', async (tx) => {
    assert.equal(tx.isCompleted(), false)
    await db('orders').insert({ order_id: 1 }).transacting(tx)
    await assert.rejects(tx.transaction((inner) => inner('orders').insert({ order_id: 7 }).then(fail)))
  })
  const { signal, seen } = await twoEvents(client, 'typed_knex.log')
  await client.project(
    'typed_knex.log',
    'p',
    async (tx, { payload }: StreamMessage<number>) => {
      await tx('orders').insert({ order_id: payload })
      seen(payload)
    },
    { pool: db, signal },
  )
  assert.deepEqual(await orders(), [1, 2, 3])
})

test('a handler gets a transaction of Prisma', { skip: !prisma && '.ci/clients installs Prisma' }, async (t) => {
  const { client, pool, orders, inbox } = await setup(t, 'models_prisma')
  const db = (await import(String(prisma))).open(pool, 'models_prisma')
  await inbox.create(db)
  await assert.rejects(
    inbox.once(db, '1', (tx: Any) => tx.order.create({ data: { id: 7 } }).then(fail)),
    /no order 7/,
  )
  await inbox.once(db, '1', (tx: Any) => tx.$executeRaw`insert into orders values (${1})`)
  const { signal, seen } = await twoEvents(client, 'models_prisma.log')
  const apply = (tx: Any, { payload }: StreamMessage<number>) =>
    tx.order.create({ data: { id: payload } }).then(() => seen(payload))
  await client.project('models_prisma.log', 'p', apply, { pool: db, signal })
  assert.deepEqual(await orders(), [1, 2, 3])
  await client.rebuildKeys('models_prisma.log', 'p', apply, {
    pool: db,
    keys: [''],
    deleteRows: (tx: Any) => tx.order.deleteMany(),
  })
  assert.deepEqual(await orders(), [2, 3])
})

test("a batch that outlasts Prisma's timeout is divided", { skip: !prisma && '.ci/clients installs Prisma' }, async (t) => {
  const name = 'timeout_prisma'
  const { pool, orders } = await setup(t, name)
  const warnings: string[] = []
  const client = quiet(broker.url, { warn: (text) => void warnings.push(text) })
  const db = (await import(String(prisma))).open(pool, name)
  const impatient = new Proxy(db, {
    get: (_, key) => (key === '$transaction' ? (work: unknown) => db.$transaction(work, { timeout: 500 }) : db[key]),
  })
  for (const n of [1, 2, 3]) {
    await client.publish(`${name}.log`, n)
  }
  const reported = () => warnings.find((text) => /offset 2 .*too slow/.test(text))
  const apply = async (tx: Any, batch: StreamMessage<number>[]) => {
    await tx.order.createMany({ data: batch.map(({ payload }) => ({ id: payload })) })
    if (batch.some(({ payload }) => payload === 3) && !reported()) {
      await until(() => tx.order.count().then(() => false))
    }
  }
  const stop = new AbortController()
  const running = client.projectBatches(`${name}.log`, 'p', apply, { pool: impatient, signal: stop.signal })
  await Promise.race([running, until(async () => (await orders()).length === 3)]).finally(() => stop.abort())
  await running
  assert.deepEqual(await orders(), [1, 2, 3])
  assert.ok(warnings.some((text) => text.includes('smaller batches')))
  assert.match(String(reported()), /Prisma/)
})

test('calls take turns on Drizzle with one connection, which a projector refuses', async (t) => {
  const { client, connectionString, orders, inbox } = await setup(t, 'single_drizzle')
  const connection = new pg.Client(connectionString)
  await connection.connect()
  t.after(() => connection.end())
  const db = drizzle(connection)
  await inbox.create(db)
  const order = (n: number) => sql`insert into single_drizzle.orders values (${n})`
  await Promise.allSettled([
    inbox.once(db, 'a', (tx) => tx.execute(order(7)).then(fail)),
    inbox.once(db, 'b', (tx) => tx.execute(order(1))),
  ])
  assert.deepEqual(await orders(), [1])
  await assert.rejects(client.project('single_drizzle.log', 'p', fail, { pool: db }), /needs a pool/)
  await assert.rejects(client.project('single_drizzle.log', 'p', fail, { pool: connection as never }), /needs a pool/)
})

test("Drizzle's pool gets back a connection on which BEGIN fails", async (t) => {
  const { pool, inbox } = await setup(t, 'begin_drizzle')
  await inbox.create(pool)
  pool.once('acquire', (connection) => void (connection as unknown as pg.Client).end())
  assert.equal(await inbox.once(drizzle(pool), 'a', () => {}), true, 'on another connection')
  assert.equal(pool.totalCount, pool.idleCount)
})

test('an unknown object is refused, with what to pass instead', async () => {
  const inbox = new Inbox('shop')
  for (const unknown of [undefined, 'postgres://', {}, { transaction: fail }, { query: fail, getRepository: fail }] as never[]) {
    await assert.rejects(inbox.once(unknown, 'a', fail), /Drizzle, Kysely, Knex or Prisma, or an Adapter/)
    await assert.rejects(quiet().publishTx(unknown, 'orders', 1), /or an Adapter/)
  }
  await assert.rejects(inbox.create({ query: async () => [] } as never), /Pass an Adapter/)
  await assert.rejects(inbox.create({ inTransaction: false, execute: fail, share: fail }), /needs the method transaction/)
})

// The compiler checks that a type derived from these methods is still that of node-postgres.
type Handler = Parameters<Inbox['once']>[2] | Parameters<Client['project']>[2] | Parameters<TestBroker['drain']>[1]
void ((tx: Parameters<Handler>[0]): Database => tx)
