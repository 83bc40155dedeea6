// Each kind of database object that the client takes, and how an application uses the transaction that it gets from one.

import { sql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import knex from 'knex'
import { Kysely, sql as kyselySql, PostgresDialect } from 'kysely'
import pg from 'pg'
import type { Adapter, Database } from '../index.js'

// biome-ignore lint/suspicious/noExplicitAny: one list holds the objects of all libraries
export type Any = any

export interface Library {
  database: Any
  query(tx: Any, text: string): Promise<unknown>
  /** Runs work in a transaction of the application. */
  transaction(work: (tx: Any) => Promise<unknown>): Promise<unknown>
  /** The library's own methods, where a transaction has them. */
  commit?(tx: Any): unknown
  rollback?(tx: Any): unknown
  /** Returns what the application passes to Leat for a transaction. Default: the transaction. */
  pass?(tx: Any): Any
}

/** What a user would write for a library that Leat does not know. */
function custom(database: pg.Pool | Database): Adapter<Database> {
  const execute = async (text: string, values: unknown[]) => (await (database as Database).query(text, values)).rows
  const share: Adapter<Database>['share'] = (watch) => ({
    query: (text, values) => watch(text, (watched) => (database as Database).query(watched, values)),
  })
  if (!(database instanceof pg.Pool)) {
    return { inTransaction: true, execute, share }
  }
  return { inTransaction: false, execute, share, transaction: (work) => inTransaction(database, (tx) => work(custom(tx))) }
}

async function inTransaction<R>(pool: pg.Pool, work: (tx: Database) => Promise<R>): Promise<R> {
  const connection = await pool.connect()
  try {
    await connection.query('begin')
    const result = await work(connection)
    await connection.query('commit')
    connection.release()
    return result
  } catch (error) {
    connection.release(true)
    throw error
  }
}

/** Leat cannot reach the pool behind most libraries, so its listeners are up to the application. */
function listening(pool: pg.Pool): pg.Pool {
  return pool.on('error', () => {}).on('connect', (connection) => connection.on('error', () => {}))
}

export const libraries: Record<string, (pool: pg.Pool) => Library | Promise<Library>> = {
  drizzle(pool) {
    const database = drizzle(pool)
    return {
      database,
      query: (tx, text) => tx.execute(sql.raw(text)),
      transaction: (work) => database.transaction(work),
      rollback: (tx) => tx.execute(sql`rollback`).then(() => tx.rollback()),
    }
  },
  kysely(pool) {
    const database = new Kysely({ dialect: new PostgresDialect({ pool: listening(pool) }) })
    return {
      database,
      query: (tx, text) => kyselySql.raw(text).execute(tx),
      transaction: (work) => database.transaction().execute(work),
    }
  },
  knex(pool) {
    const database = knex({ client: 'pg', connectionPool: listening(pool) })
    return {
      database,
      query: (tx, text) => tx.raw(text),
      transaction: (work) => database.transaction(work),
      commit: (tx) => tx.commit(),
      rollback: (tx) => tx.rollback(),
    }
  },
  custom: (pool) => ({
    database: custom(listening(pool)),
    query: (tx, text) => tx.query(text),
    transaction: (work) => inTransaction(pool, work),
    pass: custom,
  }),
}

// Prisma is large and needs a generated client, so .ci/clients installs it apart, and names its module here.
export const prisma = process.env.LEAT_TEST_PRISMA
if (prisma) {
  libraries.prisma = async (pool) => {
    const database = (await import(prisma)).open(listening(pool))
    return { database, query: (tx, text) => tx.$executeRawUnsafe(text), transaction: (work) => database.$transaction(work) }
  }
}
