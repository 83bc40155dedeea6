import { sql } from 'drizzle-orm'
import type { NodePgDatabase } from 'drizzle-orm/node-postgres'
import { type Client, type Delivery, Inbox, Snooze } from 'leat-client'
import { OrderPlaced } from './events.ts'
import { customers, invoices } from './schema.ts'

export const inbox = new Inbox('billing', 'messaging.leat_inbox')

/** No transaction covers this call, so the service gets a key by which it recognizes a repetition. */
async function charge(url: string, { order, cents }: OrderPlaced) {
  const response = await fetch(url, {
    method: 'POST',
    headers: { 'Content-Type': 'application/json', 'Idempotency-Key': order },
    body: JSON.stringify({ cents }),
    signal: AbortSignal.timeout(5000),
  })
  if (response.status === 429) throw new Snooze('1s')
  // An outage fails the attempt, so the queue backs off, and raises an alert.
  if (!response.ok) throw new Error(`the payment service responded with ${response.status}`)
}

export const billing = (client: Client, db: NodePgDatabase, paymentsUrl: string) => async (message: Delivery<OrderPlaced>) => {
  const { order, cents } = message.payload
  // A retry or a recovery books nothing again, even days later, because the dedup ID holds for the same cause.
  await client.publish('bookings', { order }, { dedupId: `booking-${order}` })
  await charge(paymentsUrl, message.payload)
  // The invoice, the receipt and the inbox's record of the message commit together.
  await inbox.once(db, message, async (tx) => {
    const [invoice] = await tx.insert(invoices).values({ orderId: order, cents }).returning()
    await client.publishTx(tx, 'receipts', { order, invoice: invoice?.id })
  })
}

export const project = (client: Client, db: NodePgDatabase, signal: AbortSignal) =>
  client.project(
    'orders',
    'customers',
    (tx, { key: name, payload: { cents } }) => {
      const set = { orders: sql`${customers.orders} + 1`, cents: sql`${customers.cents} + ${cents}` }
      return tx.insert(customers).values({ name, orders: 1, cents }).onConflictDoUpdate({ target: customers.name, set })
    },
    { pool: db, table: 'messaging.leat_offsets', decode: OrderPlaced, signal },
  )
