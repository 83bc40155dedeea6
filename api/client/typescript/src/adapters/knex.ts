import { type BuiltIn, ignore, overlay, type Row, type Watch } from '../adapter.js'
import { type Connection, guard } from './node-postgres.js'

/** Knex sends its own BEGIN and COMMIT as strings, and all other statements as objects. */
type Statement = string | { sql: string; options?: { leat?: unknown } }

interface Knex {
  isTransaction?: boolean
  parentTransaction?: unknown
  isCompleted(): boolean
  client: {
    dialect: string
    acquireConnection(): Promise<Connection>
    query(connection: unknown, statement: Statement): Promise<unknown>
  }
  raw(text: string, values?: unknown[]): Promise<unknown> & { options(options: object): Promise<Row[] | { rows: Row[] }> }
  transaction<R>(work: (tx: Knex) => Promise<R>, config: object): Promise<R>
}

export function isKnex(object: Partial<Knex>): object is Knex {
  return typeof object.raw === 'function' && typeof object.client?.acquireConnection === 'function'
}

export function knex(db: Knex, connection?: Connection): BuiltIn<Knex> {
  if (db.client.dialect !== 'postgresql') {
    throw new TypeError('The database of Knex must be one of PostgreSQL.')
  }
  const adapter: BuiltIn<Knex> = {
    inTransaction: Boolean(db.isTransaction),
    async execute(text, values) {
      const result = await db.raw(...positional(text, values)).options({ leat: adapter })
      return Array.isArray(result) ? result : result.rows // postProcessResponse may have unwrapped the rows
    },
    // Within a transaction, this makes a savepoint.
    transaction(work) {
      const enter = async (tx: Knex) => {
        if (tx.isCompleted()) {
          throw new Error('The transaction has not begun.') // Knex has already reported why
        }
        return work(knex(tx, guard(await tx.client.acquireConnection())))
      }
      return db.transaction(enter, { doNotRejectOnRollback: false })
    },
    share: (watch) => share(db, watch, adapter),
    close: () => connection?.end?.().catch(ignore),
  }
  return adapter
}

/** Each transaction of Knex has a client object of its own, so the change to it ends with the transaction. */
function share(tx: Knex, watch: Watch, owner: unknown): Knex {
  const query = tx.client.query.bind(tx.client)
  tx.client.query = (connection, statement) => {
    if (typeof statement === 'string' || statement.options?.leat === owner) {
      return query(connection, statement)
    }
    return watch(statement.sql, (sql) => query(connection, Object.assign(statement, { sql })))
  }
  // Knex's own methods would give the connection back while the handler still runs.
  const end = (text: string) => async () => void (await tx.raw(text))
  return overlay(tx, { commit: end('commit'), ...(!tx.parentTransaction && { rollback: end('rollback') }) })
}

/** Replaces each $n outside quotes by the question mark of Knex. */
function positional(text: string, values: unknown[]): [string, unknown[]] {
  const bindings: unknown[] = []
  const replaced = text.replaceAll('?', '\\?').replace(/"[^"]*"|'[^']*'|\$(\d+)/g, (quoted, n?: string) => {
    if (!n) {
      return quoted
    }
    bindings.push(values[Number(n) - 1])
    return '?'
  })
  return [replaced, bindings]
}
