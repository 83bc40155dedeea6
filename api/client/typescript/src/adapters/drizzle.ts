import { type BuiltIn, ignore, type Row, type Watch } from '../adapter.js'
import { borrow, type Connection, guard, type Pool } from './node-postgres.js'

interface Transacting {
  transaction<R>(work: (tx: Drizzle) => Promise<R>): Promise<R>
}

interface Session extends Transacting {
  client?: object
  prepareQuery(query: { sql: string }, ...rest: unknown[]): { execute(...given: unknown[]): Promise<unknown> }
}

interface Drizzle extends Transacting {
  session: Session
  dialect: { escapeParam(index: number): string }
  /** The database behind withReplicas. */
  $primary?: Drizzle
  rollback?: unknown
  execute(query: object): Promise<Row[] | { rows: Row[] }>
}

export function isDrizzle(object: Partial<Drizzle>): object is Drizzle {
  return typeof object.session?.prepareQuery === 'function' && typeof object.dialect?.escapeParam === 'function'
}

export function drizzle(given: Drizzle): BuiltIn<Drizzle> {
  const db = given.$primary ?? given
  if (db.dialect.escapeParam(0) !== '$1') {
    throw new TypeError('The database of Drizzle must be one of PostgreSQL.')
  }
  const client = Object(db.session.client)
  const pool: Pool | undefined = 'totalCount' in client ? guard(client) : undefined
  const connection: Connection | undefined = 'connectionParameters' in client ? client : undefined
  const adapter: BuiltIn<Drizzle> = {
    inTransaction: typeof db.rollback === 'function',
    async execute(sql, params) {
      const result = await db.execute({ getSQL: () => ({ toQuery: () => ({ sql, params }) }) })
      return Array.isArray(result) ? result : result.rows
    },
    share: (watch) => derive(db, { session: watched(db.session, watch) }),
    close: () => connection?.end?.().catch(ignore),
  }
  if (adapter.inTransaction) {
    return adapter
  }
  return {
    ...adapter,
    single: connection,
    transaction(work, signal) {
      const begin = (owner: Transacting) => owner.transaction((tx) => work(drizzle(tx)))
      // Drizzle never gives a connection back to its pool if BEGIN fails, so it gets one that is already taken.
      return pool ? borrow(pool, (client) => begin(derive(db.session, { client })), signal) : begin(db)
    },
  }
}

/** Drizzle prepares each statement in the session, however it was built. */
function watched(session: Session, watch: Watch): Session {
  const prepareQuery: Session['prepareQuery'] = (query, ...rest) => {
    const prepared = session.prepareQuery(query, ...rest)
    const execute = prepared.execute.bind(prepared)
    prepared.execute = (...given) =>
      watch(query.sql, (sql) => (sql === query.sql ? execute(...given) : session.prepareQuery({ ...query, sql }).execute()))
    return prepared
  }
  return derive(session, { prepareQuery })
}

/** Returns an object of the same class, whose methods see these members instead. */
function derive<T extends object>(object: T, members: Partial<T>): T {
  return Object.assign(Object.create(object), members)
}
