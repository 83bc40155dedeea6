import type { Schemas } from './types.js'

/** A Client or a Pool of node-postgres. Nothing else may use a Client during a call of the inbox. */
export interface Database {
  query(text: string, values?: unknown[]): Promise<{ command: string; rowCount: number | null; rows: Record<string, unknown>[] }>
}

interface Pool extends Database {
  totalCount: number
  connect(): Promise<Database & { release(): void }>
}

export interface Emitter {
  on(event: 'error', listener: () => void): unknown
  off(event: 'error', listener: () => void): unknown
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

/** Returns the name of a table, which may have a schema, for a statement. */
export function quoted(table: string): string {
  return table
    .split('.')
    .map((part) => `"${part.replaceAll('"', '""')}"`)
    .join('.')
}

/** Returns the id that a message shares with the copies of its origin in the same channel. */
function sharedId(message: Partial<Schemas['Delivery']> & { stream?: string }): string {
  const { messageId, originMessageId = messageId, stream, channel, publishedTo, receipt } = message
  if (stream || publishedTo) {
    return `${originMessageId}@${stream ?? channel}`
  }
  return String(receipt ? originMessageId : messageId) // unless it is a delivery, its origin may be in any channel
}

/**
 * Makes the effects of a message in a PostgreSQL database happen exactly once: it stores the id of the message in the same
 * transaction. The Go and Python clients use the same table.
 */
export class Inbox {
  private readonly table: string

  /**
   * @param consumer each handler of the same messages needs its own name.
   * @param table may have a schema. Consumers may share it.
   */
  constructor(
    private readonly consumer: string,
    table = 'leat_inbox',
  ) {
    if (!consumer) {
      throw new TypeError('The consumer of an inbox needs a name.')
    }
    this.table = quoted(table)
  }

  /** Creates the table if it does not exist. */
  async create(database: Database): Promise<void> {
    // Take a lock, because "create table if not exists" can fail when workers run it concurrently.
    await guard(database).query(`select pg_advisory_xact_lock(hashtext('leat_inbox'));
      create table if not exists ${this.table} (
        consumer text not null,
        message text not null,
        at timestamptz not null default clock_timestamp(),
        primary key (consumer, message)
      )`)
  }

  /**
   * Calls effect in a transaction and commits it, unless the message was processed before. Resolves to whether it did. An
   * exception rolls back, so the effect runs again at the next attempt.
   *
   * @param message or a business key. A message that is republished to the same channel counts as processed.
   */
  async once(database: Database, message: { messageId: number } | string, effect: (tx: Database) => unknown): Promise<boolean> {
    const ids = new Set(typeof message === 'string' ? [message] : [sharedId(message), String(message.messageId)])
    const borrowed = 'totalCount' in guard(database) ? await (database as Pool).connect() : undefined
    const tx = guard(borrowed ?? database)
    try {
      await tx.query('begin')
      const enter = `insert into ${this.table} (consumer, message) select $1, unnest($2::text[]) on conflict do nothing`
      const first = (await tx.query(enter, [this.consumer, [...ids]])).rowCount === ids.size
      if (first) {
        await effect(tx)
      }
      if ((await tx.query('commit')).command !== 'COMMIT') {
        throw new Error('A statement of the effect failed, so its transaction was rolled back.')
      }
      return first
    } catch (error) {
      await tx.query('rollback').catch(() => {}) // ignore a failed rollback: the connection may be lost
      throw error
    } finally {
      borrowed?.release()
    }
  }

  /** Forgets the ids that are older than age, such as '7 days', which must exceed any time between two deliveries. */
  async prune(database: Database, age: string): Promise<number> {
    const prune = `delete from ${this.table} where consumer = $1 and at < clock_timestamp() - $2::interval`
    return (await guard(database).query(prune, [this.consumer, age])).rowCount ?? 0
  }
}
