// A transaction of node-postgres that the client shares with the application's code. The inbox and the projector use it.

import { asyncStorage } from './causes.js'
import { Nack } from './failure.js'
import { abortable } from './pauses.js'

/** A Client or a Pool of node-postgres. Nothing else may use a Client during a call of the inbox. */
export interface Database {
  query(text: string, values?: unknown[]): Promise<{ command: string; rowCount: number | null; rows: Record<string, unknown>[] }>
}

export interface Emitter {
  on(event: 'error', listener: () => void): unknown
  off(event: 'error', listener: () => void): unknown
}

type Connection = Database & { release?(destroy?: boolean): void; end?(): Promise<void> }

/** A retry cannot repair this failure: it would skip the rest of the effect, or repeat its beginning. */
export class PartialCommit extends Nack {
  constructor(cause: unknown) {
    const reason = 'The handler committed its transaction and then failed, so a part of its changes is stored.'
    super(reason, { action: 'deadLetter', errorClass: 'PartialCommit' }, { cause })
  }
}

/** Without a listener, node-postgres ends the process when a connection breaks. The next query fails anyway. */
function ignore(): void {}

const guarded = new WeakSet<object>()

/** Adds that listener for good, because a connection can also break between two messages. */
export function guard<T extends object>(database: T): T {
  if (!guarded.has(database)) {
    guarded.add(database)
    const emitter = database as { on?(event: string, listener: (client: object) => unknown): unknown }
    emitter.on?.('error', ignore)
    emitter.on?.('acquire', guard) // a pool's connection can break before the promise of connect resolves
  }
  return database
}

/** Throws unless an argument has the right type, since not every caller has a compiler. An empty string is missing. */
export function expect(name: string, value: unknown, type: 'string' | 'function'): void {
  if (typeof value !== type || value === '') {
    throw new TypeError(`${name} must be a ${type}, not ${value === '' ? 'empty' : typeof value}.`)
  }
}

/** Throws for what cannot be of node-postgres, and returns whether it is a pool. */
export function isPool(database: Database): boolean {
  if (typeof database?.query !== 'function') {
    throw new TypeError('The database must be a Client or a Pool of node-postgres.')
  }
  return 'totalCount' in database
}

/** By Client: its latest transaction. Concurrent handlers that share a Client take turns. */
const turns = new WeakMap<Database, Promise<unknown>>()

/** The transaction on a Client in which the current code runs. It has no tx after its end. */
const enclosing = asyncStorage<{ client: Database; tx?: Database }>()

/** Runs a transaction on a Client, or on a connection of a Pool. Inside another on the same Client, it joins that one. */
export async function transact<R>(database: Database, work: (tx: Database) => Promise<R>): Promise<R> {
  if (isPool(database)) {
    return new Transaction(await guard(database as Database & { connect(): Promise<Connection> }).connect(), true).run(work)
  }
  const outer = enclosing?.getStore()
  const connection = (outer?.client === database && outer.tx) || database
  const enclosed = async (tx: Database) => {
    const scope: { client: Database; tx?: Database } = { client: database, tx }
    try {
      return await (enclosing ? enclosing.run(scope, () => work(tx)) : work(tx))
    } finally {
      scope.tx = undefined
    }
  }
  const result = Promise.resolve(turns.get(connection)).then(() => new Transaction(connection, false).run(enclosed))
  turns.set(connection, result.catch(ignore))
  return result
}

const commitStatement = /^\s*(commit|end)(\s+(work|transaction))?[\s;]*$/i

/** Commits the client's own record and the application's changes together, or fails. */
export class Transaction {
  /** Whether the connection has failed, so that its state is unknown. */
  lost = false
  /** PostgreSQL's ID of the transaction, until the commit is sent. */
  private id?: unknown
  private open = true
  /** Whether the application is known to have committed by itself. */
  private committed = false
  /** The error of a statement whose outcome is unknown. */
  private doubt?: unknown

  constructor(
    private readonly connection: Connection,
    private readonly borrowed: boolean,
  ) {
    guard(connection)
  }

  /** Runs work, and gives the connection back. The signal stops waiting for the database, and closes the connection. */
  async run<R>(work: (tx: Database) => Promise<R>, signal?: AbortSignal): Promise<R> {
    let failed = true
    try {
      const result = await abortable(this.commit(work), signal)
      failed = false
      return result
    } catch (error) {
      this.open = false
      this.lost = true
      if (!signal?.aborted) {
        await abortable(this.rollback(), signal).catch(ignore)
      }
      throw this.committed ? new PartialCommit(error) : error
    } finally {
      if (this.borrowed) {
        this.connection.release?.(failed)
      } else if (this.lost) {
        this.connection.end?.().catch(ignore) // the driver may have dropped the rollback, as it does after a query_timeout
      }
    }
  }

  private async commit<R>(work: (tx: Database) => Promise<R>): Promise<R> {
    const { connection } = this
    await connection.query('begin')
    this.id = (await connection.query('select txid_current()::text as id')).rows[0]?.id
    const result = await work(this.shared())
    this.open = false
    // This also fails if the application has swallowed the error of a statement.
    const intact = `select txid_current()::text as id where txid_current() = $1 or txid_status($1) = 'committed'`
    const [current] = (await connection.query(intact, [this.id])).rows
    if (!current) {
      throw new Error('The handler rolled back the transaction that it was given; use a savepoint instead.')
    }
    this.committed = current.id !== this.id
    if (this.doubt) {
      throw this.doubt
    }
    this.id = undefined
    if ((await connection.query('commit')).command === 'ROLLBACK') {
      throw new Error('A statement of the handler failed, so its transaction was rolled back.')
    }
    return result
  }

  private async rollback(): Promise<void> {
    await this.connection.query('rollback')
    this.lost = false
    this.committed ||= Boolean((await this.connection.query(`select where txid_status($1) = 'committed'`, [this.id])).rowCount)
  }

  /** Returns the connection as the application gets it: it defers a commit, and takes no statement after the end. */
  private shared(): Database {
    const query = (...given: Parameters<Database['query']>) => {
      const [statement] = given as [string | { text?: string }, unknown?]
      if (!this.open) {
        return Promise.reject(new Error('The transaction of this handler has ended.'))
      }
      if (commitStatement.test(typeof statement === 'string' ? statement : (statement?.text ?? ''))) {
        given[0] = 'select'
      }
      const result = this.connection.query(...given)
      return typeof result?.then === 'function' ? this.watch(result) : result // a callback or a cursor has no promise
    }
    const own: Record<string | symbol, unknown> = { query, release: ignore }
    return new Proxy(this.connection, {
      get: (target, name) => (Object.hasOwn(own, name) ? own[name] : Reflect.get(target, name)),
    })
  }

  /** Begins a new transaction if a statement has ended this one, so that later statements can be rolled back. */
  private async watch(running: ReturnType<Database['query']>): ReturnType<Database['query']> {
    const result = await running.catch((error) => {
      this.doubt ??= error?.message === 'Query read timeout' ? error : undefined
      throw error
    })
    const commands = [result].flat().map(({ command }) => command)
    this.committed ||= commands.includes('COMMIT') // note it now, because a lost connection cannot be asked
    if (this.open && (commands.includes('COMMIT') || commands.includes('ROLLBACK'))) {
      await this.connection.query('begin') // after a rollback to a savepoint, this does nothing
    }
    return result
  }
}

/** Returns the name of a table, which may have a schema, for a statement. */
export function quoted(table: string): string {
  expect('table', table, 'string')
  return table
    .split('.')
    .map((part) => `"${part.replaceAll('"', '""')}"`)
    .join('.')
}

/** Creates a table if the query missing has a row. Otherwise the role needs no right to create tables. */
export async function createTable(tx: Database, table: string, missing: string, lock: string, columns: string): Promise<void> {
  if ((await tx.query(missing, [table])).rowCount) {
    // Take a lock, because "create table if not exists" can fail when workers run it concurrently.
    await tx.query(`select pg_advisory_xact_lock(hashtext('${lock}')); create table if not exists ${table} (${columns})`)
  }
}
