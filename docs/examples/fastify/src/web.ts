import { eq } from 'drizzle-orm'
import type { NodePgDatabase } from 'drizzle-orm/node-postgres'
import Fastify from 'fastify'
import { type Client, type History, LeatError } from 'leat-client'
import { OrderPlaced } from './events.ts'
import { customers } from './schema.ts'

const creditLimit = 100_000
const newOrder = { type: 'object', required: ['cents'], properties: { cents: { type: 'integer', minimum: 1 } } }

export function web(client: Client, db: NodePgDatabase) {
  const app = Fastify()
  const customer = async (name: string) => (await db.select().from(customers).where(eq(customers.name, name)))[0]

  app.setErrorHandler((error, _, reply) => {
    if (!(error instanceof LeatError)) throw error
    console.error(error)
    return reply.code(503).send({ detail: error.uncertain ? 'the order may have been placed' : 'the order was not placed' })
  })

  app.post<{ Params: { name: string }; Body: { cents: number } }>(
    '/customers/:name/orders',
    { schema: { body: newOrder } },
    async ({ params: { name }, body: { cents } }, reply) => {
      const decide = (history: History<OrderPlaced>): OrderPlaced[] => {
        const spent = history.messages.reduce((sum, event) => sum + event.payload.cents, 0)
        return spent + cents <= creditLimit ? [{ type: 'OrderPlaced.v2', order: `${name}-${history.version + 1}`, cents }] : []
      }
      const [stored] = await client.update('orders', name, decide, { decode: OrderPlaced, timeout: 10_000 })
      if (!stored) return reply.code(409).send({ detail: 'over the credit limit' })
      try {
        await client.waitForPoint('orders', 'customers', stored.offset as number, '20s', { timeout: 25_000 })
      } catch {
        return reply.code(202).send() // the order is placed, but the read model may not have it yet
      }
      return reply.code(201).send(await customer(name))
    },
  )

  app.get<{ Params: { name: string } }>('/customers/:name', async ({ params }, reply) => {
    return (await customer(params.name)) ?? reply.code(404).send()
  })

  return app
}
