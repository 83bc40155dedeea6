import { type BuiltIn, overlay, type Row, type Watch } from '../adapter.js'

interface Compiled {
  sql: string
  parameters: unknown[]
}

interface Executor {
  executeQuery(query: Compiled, ...rest: unknown[]): Promise<{ rows: Row[] }>
}

interface Kysely extends Executor {
  isTransaction: boolean
  getExecutor(): Executor
  withoutPlugins(): Kysely
  transaction(): { execute<R>(work: (tx: Kysely) => Promise<R>): Promise<R> }
}

export function isKysely(object: Partial<Kysely>): object is Kysely {
  return typeof object.executeQuery === 'function' && typeof object.withoutPlugins === 'function'
}

export function kysely(db: Kysely): BuiltIn<Kysely> {
  return {
    inTransaction: db.isTransaction,
    async execute(sql, parameters) {
      const query = { kind: 'RawNode', sqlFragments: [sql], parameters: [] }
      const compiled = { sql, parameters, query, queryId: { queryId: 'leat' } }
      return (await db.withoutPlugins().executeQuery(compiled)).rows
    },
    transaction: db.isTransaction ? undefined : (work) => db.transaction().execute((tx) => work(kysely(tx))),
    // Only raw SQL can end the transaction, and it arrives through one of these two methods.
    share(watch) {
      const executor = db.getExecutor()
      const getExecutor = () => overlay(executor, { executeQuery: watched(executor, watch) })
      return overlay(db, { executeQuery: watched(db, watch), getExecutor })
    },
  }
}

/** A query that is not compiled yet has no text. */
function watched(executor: Executor, watch: Watch): Executor['executeQuery'] {
  return (query, ...rest) => watch(query.sql ?? '', (sql) => executor.executeQuery(sql ? { ...query, sql } : query, ...rest))
}
