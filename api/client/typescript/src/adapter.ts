// What the inbox, the projector and transactional publishing need of a database library, and the types that go with it.

/** A Client or a Pool of node-postgres. Nothing else may use a Client during a call of the inbox. */
export interface Database {
  query(text: string, values?: unknown[]): Promise<{ command: string; rowCount: number | null; rows: Record<string, unknown>[] }>
}

/**
 * Connects Leat to a database library that it does not know. An adapter stands for one object of that library, a database or a
 * transaction, and is passed in its place. Tx is the library's type of transaction.
 */
export interface Adapter<Tx = unknown> {
  /** Whether the object is a transaction. */
  readonly inTransaction: boolean
  /** Runs one statement with the parameters $1, $2 and so on, and resolves to its rows. */
  execute(text: string, values: (string | null)[]): Promise<Record<string, unknown>[]>
  /**
   * Calls work in a new transaction, and commits it. If work rejects, it rolls back. A transaction needs no such method, because
   * Leat then uses a savepoint.
   */
  transaction?<R>(work: (tx: Adapter<Tx>) => Promise<R>): Promise<R>
  /**
   * Returns the transaction as a handler gets it. If the handler's statements pass through watch, Leat can defer a COMMIT, and
   * keep those that follow a ROLLBACK from being stored.
   */
  share(watch: <R>(text: string, send: (text: string) => Promise<R>) => Promise<R>): Tx
}

/** A database or a transaction of Drizzle, Kysely, Knex or Prisma, or an Adapter for another library. */
export type Orm = Adapter | { transaction(...given: never[]): unknown } | { $queryRawUnsafe(...given: never[]): unknown }

/** The type of transaction that a handler gets from a database of type D. */
export type TransactionOf<D> =
  D extends Adapter<infer Tx>
    ? Tx
    : D extends { isTransaction: true }
      ? D
      : D extends { isTransaction: boolean; transaction(): { execute(work: (tx: infer Tx) => never): unknown } }
        ? Tx
        : D extends { transaction(work: (tx: infer Tx) => never): unknown }
          ? Tx
          : D extends { $connect: unknown; $transaction(work: (tx: infer Tx) => never): unknown }
            ? Tx
            : D

export type Row = Record<string, unknown>
export type Watch = Parameters<Adapter['share']>[0]

/** Runs a statement of Leat. Its columns have names of one word, which an ORM's conversion to camel case leaves alone. */
export type Sql = (text: string, values?: unknown[]) => Promise<Row[]>

/** What the built-in adapters can do in addition. */
export interface BuiltIn<Tx = unknown> extends Adapter<Tx> {
  /** Set if all transactions share this one connection, so that they have to take turns. */
  readonly single?: object
  /** Like execute, for a driver that converts any value by itself. */
  readonly sql?: Sql
  /** The signal stops waiting for the database, and closes the connection. */
  transaction?<R>(work: (tx: BuiltIn<Tx>) => Promise<R>, signal?: AbortSignal): Promise<R>
  /** Runs a statement and, unless it fails, the commit, in one round trip. */
  commitAfter?(statement: string): Promise<unknown>
  /** Closes a connection whose state is unknown, which the library would use again. */
  close?(): void
}

/** Returns the function that runs Leat's statements through an adapter. */
export function sqlOf(adapter: BuiltIn): Sql {
  return adapter.sql ?? ((text, values = []) => adapter.execute(text, values.map(spell)))
}

/** Libraries disagree about arrays and dates, but all pass text on. Leat's arrays hold only numbers. */
function spell(value: unknown): string | null {
  if (value === undefined || value === null) {
    return null
  }
  return value instanceof Date ? value.toISOString() : Array.isArray(value) ? `{${value}}` : String(value)
}

/** Returns an object that behaves as target does, apart from some members. */
export function overlay<T extends object>(target: T, members: Record<string | symbol, unknown>): T {
  return new Proxy(target, {
    get(_, name) {
      if (Object.hasOwn(members, name)) {
        return members[name]
      }
      // A method of a class cannot reach its private fields through a proxy.
      const value = Reflect.get(target, name)
      return typeof value === 'function' && name !== 'constructor' && !Object.hasOwn(target, name) ? value.bind(target) : value
    },
  })
}

export function ignore(): void {}
