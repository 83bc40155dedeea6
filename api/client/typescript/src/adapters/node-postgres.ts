import { type BuiltIn, type Database, ignore, overlay, type Sql, type Watch } from '../adapter.js'
import { abortable } from '../pauses.js'

interface Emitter {
  on(event: 'error', listener: () => void): unknown
  off(event: 'error', listener: () => void): unknown
}

/** A Pool of node-postgres. */
export interface Pool extends Emitter {
  connect(): Promise<Database & Emitter & { release(destroy?: boolean): void }>
}

export type Connection = Database & { end?(): Promise<void> }

/** Marks the connection that a handler gets, which is in a transaction. */
const shared = Symbol.for('leat.shared')

const guarded = new WeakSet<object>()

/**
 * Without a listener, node-postgres ends the process when a connection breaks; the next query fails anyway. The listener stays,
 * because a connection can also break between two messages.
 */
export function guard<T extends object>(database: T): T {
  if (!guarded.has(database)) {
    guarded.add(database)
    const emitter = database as { on?(event: string, listener: (client: object) => unknown): unknown }
    emitter.on?.('error', ignore)
    emitter.on?.('acquire', guard) // a pool's connection can break before the promise of connect resolves
  }
  return database
}

/** Lends a connection to use. After a failure the pool discards it, because a timeout may have dropped its rollback. */
export async function borrow<R>(pool: Pool, use: (connection: Connection) => Promise<R>, signal?: AbortSignal): Promise<R> {
  const connection = guard(await pool.connect())
  let failed = false
  try {
    signal?.throwIfAborted()
    failed = true
    const result = await abortable(use(connection), signal)
    failed = false
    return result
  } finally {
    connection.release(failed)
  }
}

export function fromPool(pool: Pool): BuiltIn<Database> {
  return {
    ...statements(guard(pool) as Pool & Database),
    inTransaction: false,
    transaction: (work, signal) => borrow(pool, (connection) => transact(connection, work, false), signal),
  }
}

export function fromClient(client: Connection): BuiltIn<Database> {
  if (Reflect.get(client, shared)) {
    return { ...statements(client), inTransaction: true }
  }
  return { ...statements(client), inTransaction: false, single: client, transaction: (work) => transact(client, work, true) }
}

function statements(database: Database): Pick<BuiltIn<Database>, 'sql' | 'execute' | 'share'> {
  const sql: Sql = async (text, values) => {
    const rows = (await database.query(text, values))?.rows
    if (!rows) {
      throw new TypeError('The database returns other results than node-postgres does. Pass an Adapter for it.')
    }
    return rows
  }
  return { sql, execute: sql, share: (watch) => share(database, watch) }
}

/** @param own whether the connection is the application's, rather than a pool's. */
async function transact<R>(connection: Connection, work: (tx: BuiltIn<Database>) => Promise<R>, own: boolean): Promise<R> {
  let committed = false
  const commit = async (text: string) => {
    if ((await connection.query(text)).command === 'ROLLBACK') {
      throw new Error('A statement of the handler failed, so its transaction was rolled back.')
    }
    committed = true
  }
  const tx: BuiltIn<Database> = {
    ...statements(connection),
    inTransaction: true,
    // The application may go on using its own connection under the name that it got in the handler.
    share: (watch) => share(connection, watch, () => own && committed),
    // A look-alike of node-postgres may take only one statement at a time.
    commitAfter: 'connectionParameters' in connection ? (statement) => commit(`${statement}; commit`) : undefined,
  }
  try {
    await connection.query('begin')
    const result = await work(tx)
    if (!committed) {
      await commit('commit')
    }
    return result
  } catch (error) {
    await connection.query('rollback').catch(() => void connection.end?.().catch(ignore))
    throw error
  }
}

function share(connection: Database, watch: Watch, returned = () => false): Database {
  const send = connection.query.bind(connection) as (...given: unknown[]) => Promise<unknown>
  const query = (statement: string | { text?: string; submit?: unknown }, ...rest: unknown[]) => {
    if (returned()) {
      return send(statement, ...rest)
    }
    const given = typeof statement === 'string' ? { text: statement } : (statement ?? {})
    let result: unknown
    const watched = watch(given.text ?? '', (text) => {
      const sent = send(text === (given.text ?? '') ? statement : text, ...rest)
      result = sent
      return given.submit ? Promise.resolve() : sent
    })
    if (!given.submit || !result) {
      return watched
    }
    watched.catch(ignore)
    return result // a cursor is returned as it is
  }
  return overlay(connection, {
    query,
    release: ignore,
    get [shared]() {
      return !returned()
    },
  })
}
