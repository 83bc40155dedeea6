import { integer, pgTable, serial, text } from 'drizzle-orm/pg-core'

export const invoices = pgTable('invoices', {
  id: serial().primaryKey(),
  orderId: text('order_id').notNull(),
  cents: integer().notNull(),
})

/** The read model. Only the projector writes it. */
export const customers = pgTable('customers', {
  name: text().primaryKey(),
  orders: integer().notNull(),
  cents: integer().notNull(),
})
