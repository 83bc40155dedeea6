import { PrismaPg } from '@prisma/adapter-pg'
import { PrismaClient } from '@prisma/client'
import pg from 'pg'

/**
 * Returns a client of Prisma on a pool of the tests.
 *
 * @param {object} pool
 * @param {string} [schema]
 */
export function open(pool, schema) {
  // Prisma recognizes a pool by its class, and the tests have another copy of node-postgres.
  const adapter = new PrismaPg(Object.setPrototypeOf(pool, pg.Pool.prototype), { schema })
  return new PrismaClient({ adapter, transactionOptions: { maxWait: 60_000, timeout: 60_000 } })
}
