import { type BuiltIn, overlay, type Row } from '../adapter.js'
import { timedOut } from '../transaction.js'

type Raw = (statement: unknown, ...values: unknown[]) => Promise<Row[]>

const rawMethods = ['$executeRaw', '$executeRawUnsafe', '$queryRaw', '$queryRawUnsafe'] as const

interface Prisma extends Record<(typeof rawMethods)[number], Raw> {
  /** A transaction lacks this method. */
  $connect?: unknown
  $transaction<R>(work: (tx: Prisma) => Promise<R>): Promise<R>
}

export function isPrisma(object: Partial<Prisma>): object is Prisma {
  return typeof object.$queryRawUnsafe === 'function'
}

export function prisma(db: Prisma): BuiltIn<Prisma> {
  const inTransaction = !db.$connect
  return {
    inTransaction,
    execute: async (text, values) => db.$queryRawUnsafe(text, ...values),
    transaction: inTransaction
      ? undefined
      : (work) => db.$transaction((tx) => work(prisma(tx)).catch((error) => abandon(tx, error))),
    // Only raw SQL can end the transaction.
    share(watch) {
      const watched = (method: (typeof rawMethods)[number]): Raw => {
        return (statement, ...values) => {
          const given = String(Object(statement).sql ?? statement) // a string, a template or a Prisma.Sql
          return watch(given, (text) => (text === given ? db[method](statement, ...values) : db.$queryRawUnsafe(text)))
        }
      }
      return overlay(db, Object.fromEntries(rawMethods.map((method) => [method, watched(method)])))
    },
  }
}

/**
 * Waits until the connection is free, and throws the error. After a query_timeout, node-postgres would drop Prisma's rollback, and
 * the pool would hand out the open transaction. Prisma's own timeout ends the wait.
 */
async function abandon(tx: Prisma, error: unknown): Promise<never> {
  for (let busy = true; busy;) {
    busy = await tx.$queryRawUnsafe('rollback and chain').then(() => false, timedOut)
  }
  throw error
}
