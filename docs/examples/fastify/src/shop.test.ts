import assert from 'node:assert/strict'
import { type TestContext, test } from 'node:test'
import { drizzle } from 'drizzle-orm/node-postgres'
import { migrate } from 'drizzle-orm/node-postgres/migrator'
import { message, TestBroker } from 'leat-client/testing'
import { OrderPlaced } from './events.ts'
import { web } from './web.ts'
import { billing, inbox, project } from './worker.ts'

const order: OrderPlaced = { type: 'OrderPlaced.v2', order: 'ann-1', cents: 500 }

/** Returns the shop on a broker and a database of its own, with a payment service that responds with payments.status. */
async function shop(t: TestContext) {
  const broker = await TestBroker.create(null, 'leat.yml')
  const db = drizzle(broker.applicationUrl)
  db.$client.on('error', () => {}) // closing the broker drops the database
  t.after(() => broker.close().finally(() => db.$client.end()))
  await migrate(db, { migrationsFolder: 'drizzle' })
  await inbox.create(db)

  const payments = { url: 'http://payments.test/charges', status: 204 }
  const realFetch = fetch
  t.mock.method(globalThis, 'fetch', async (...[url, init]: Parameters<typeof fetch>) =>
    url === payments.url ? new Response(null, { status: payments.status }) : realFetch(url, init),
  )
  return { broker, db, payments, bill: billing(broker.client, db, payments.url) }
}

test('orders of both versions count against the limit', async (t) => {
  const { broker, db } = await shop(t)
  broker.start((signal) => project(broker.client, db, signal))
  await broker.publish('orders', { type: 'OrderPlaced.v1', order: 'ann-1', euros: 900 }, { key: 'ann' })
  const place = (cents: number) => web(broker.client, db).inject().post('/customers/ann/orders').body({ cents })

  const placed = await place(10_000)
  assert.deepEqual([placed.statusCode, placed.json()], [201, { name: 'ann', orders: 2, cents: 100_000 }])
  assert.equal((await place(1)).statusCode, 409)
})

test('billing waits for the payment service', async (t) => {
  const { broker, payments, bill } = await shop(t)
  await broker.publish('orders', order, { key: 'ann' })
  payments.status = 429
  await broker.drain('billing', bill, { decode: OrderPlaced })
  await broker.assertPublished('receipts')

  payments.status = 204
  await broker.skipDelays()
  await broker.drain('billing', bill, { decode: OrderPlaced })
  await broker.assertPublished('receipts', { order: 'ann-1', invoice: 1 })
})

test('a redelivery makes no second invoice', async (t) => {
  const { broker, bill } = await shop(t)
  const delivery = message(order)
  await bill(delivery)
  await bill(delivery)
  await broker.assertPublished('receipts', { order: 'ann-1', invoice: 1 })
})
