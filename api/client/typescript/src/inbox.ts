// api/internal/apptx/doc.go explains the rows of an inbox.

import { type BuiltIn, type Database, type Orm, type Row, type Sql, sqlOf, type TransactionOf } from './adapter.js'
import { adapt } from './adapters/index.js'
import { guard } from './adapters/node-postgres.js'
import { type InboxRow, type Message, markOf, rowsOf } from './inbox_key.js'
import { watchedSql } from './long_waits.js'
import { createTable, disconnected, expect, expectName, quoted, stateOf, transact } from './transaction.js'

/** Whether a number is the id of a message or a business key. */
type Kind = 'id' | 'key'

const columns = `consumer text not null, message text not null, at timestamptz not null default clock_timestamp(),
  primary key (consumer, message)`
// A table of this name in a later schema of the search path is another inbox.
const missing = `select 1 where to_regclass(
  case when strpos($1, '"."') = 0 then quote_ident(current_schema()) || '.' else '' end || $1) is null`

const serializable = `current_setting('transaction_isolation') = 'serializable'`
const isNumber = (text: string) => /^\d+$/.test(text)
const serializationFailure = '40001'
const undefinedTable = '42P01'

/** Returns the adapter for a database, whose connection may then break without ending the process. */
function open(database: unknown): BuiltIn {
  const adapter = adapt(database)
  if (adapter.single) {
    guard(adapter.single)
  }
  return adapter
}

/**
 * Makes the effects of a message in a PostgreSQL database happen exactly once: it stores the id of the message in the same
 * transaction. The Go and Python clients use the same table.
 */
export class Inbox {
  private readonly table: string
  /** The consumer name of the bookkeeping rows. */
  private readonly notes: string

  /**
   * @param consumer each handler of the same messages needs its own name.
   * @param table may have a schema. Consumers may share it.
   */
  constructor(
    private readonly consumer: string,
    table = 'leat_inbox',
  ) {
    expectName('The consumer of an inbox', consumer)
    this.notes = `leat:${consumer}`
    this.table = quoted(table)
  }

  /** Creates the table if it does not exist. */
  async create(database: Database | Orm): Promise<void> {
    await this.createWith(watchedSql(sqlOf(open(database))))
  }

  /** @internal */
  async createWith(sql: Sql): Promise<void> {
    await createTable(sql, this.table, missing, 'leat_inbox', columns)
  }

  /**
   * Calls effect in a transaction and commits it, unless the message was processed before. Resolves to whether it did. An
   * exception rolls back, so the effect runs again at the next attempt. The effect must not end the transaction. A Client that
   * cannot roll back is closed.
   *
   * @param message or a business key. Each channel's copy of a message is processed once, and so is each failure in an error
   * queue. A message that comes back to its queue counts as processed. So does a republished one, unless it was recalled with --again.
   * @param options key is a business key to record instead of the message's id, so that a recall still repeats the effect.
   */
  once(
    database: Database,
    message: { messageId: number } | string,
    effect: (tx: Database) => unknown,
    options?: { key?: string },
  ): Promise<boolean>
  /**
   * Does the same with an ORM, and calls effect with a transaction of that ORM.
   *
   * @param database if it is a transaction, the effect runs in a savepoint, and the commit is left to its owner.
   */
  once<D extends Orm>(
    database: D,
    message: { messageId: number } | string,
    effect: (tx: TransactionOf<D>) => unknown,
    options?: { key?: string },
  ): Promise<boolean>
  /** Repeats the form for node-postgres, because Parameters and call see only the last one. */
  once(
    database: Database,
    message: { messageId: number } | string,
    effect: (tx: Database) => unknown,
    options?: { key?: string },
  ): Promise<boolean>
  async once(
    database: Database | Orm,
    message: { messageId: number } | string,
    effect: (tx: never) => unknown,
    options: { key?: string } = {},
  ): Promise<boolean> {
    const id: unknown = typeof message === 'object' ? message?.messageId : undefined
    const given = (id && typeof id !== 'object') || id === 0 ? (message as Message) : undefined
    const key = given ? options.key : (message as string)
    if (!given || 'key' in options) {
      expect('A key of the inbox, unless it is a message,', key, 'string')
    }
    expect('effect', effect, 'function')
    const source = open(database)
    for (let tries = 1; ; tries++) {
      let final = tries === 3 || source.inTransaction
      let entering = true
      try {
        return await transact(database, source, async (tx) => {
          final ||= tx.joined
          const { first, id } = await this.enter(tx.sql, given ?? {}, key)
          final = true
          entering = false
          if (first) {
            await effect((await tx.share(id)) as never)
          }
          return first
        })
      } catch (error) {
        if (entering && stateOf(error) === undefinedTable && error instanceof Error) {
          error.message += `. The inbox has no table ${this.table}: call its method create first.`
        }
        // Above read committed, entering fails if another transaction commits the same row meanwhile. A new snapshot sees it.
        // And a pool can hand out a connection whose end it has not noticed yet.
        if (final || !(stateOf(error) === serializationFailure || (disconnected(error) && !source.single))) {
          throw error
        }
      }
    }
  }

  /** Forgets the ids that are older than age, such as '90 days'. It must exceed that of any message still queued or dead-lettered. */
  async prune(database: Database | Orm, age: string): Promise<number> {
    expect('age', age, 'string')
    const cutoff = 'statement_timestamp() - $3::interval'
    // Keep a row until its notes are old too. Both have one cutoff, because a row means more without its note.
    const prune = `with notes as (delete from ${this.table} where consumer = $2 and at < ${cutoff}),
      pruned as (delete from ${this.table} entry where consumer = $1 and at < ${cutoff} and not exists (
        select from ${this.table} note where note.consumer = $2 and note.at >= ${cutoff} and note.message in (
          'id:' || entry.message, 'key:' || entry.message, 'origin:' || entry.message, 'copy:' || entry.message)) returning 1)
      select count(*)::text as count from pruned`
    return Number((await watchedSql(sqlOf(open(database)))(prune, [this.consumer, this.notes, age]))[0]?.count)
  }

  /** @internal Records a message or its business key. Resolves to whether it is new, and to the ID of the transaction. */
  async enter(sql: Sql, message: Message, key?: string): Promise<{ first: boolean; id: unknown }> {
    const kind = key ? 'key' : 'id'
    const log = key ? undefined : message.log
    const rows = await rowsOf(message, key)
    const insert = async (lookUp: boolean, logOrPrefix: string) => {
      const values = [this.consumer, this.notes, logOrPrefix, ...rows.map(({ text }) => text)]
      return (await sql(insertion(this.table, rows, kind, lookUp), values))[0] as Row
    }
    let result = await insert(Boolean(log), log || '')
    const has = (note: string) => this.has(sql, note, result.serializable !== 'true')
    if (result.prefix === null) {
      result = await insert(false, (await has(`log:${log}`)) ? '' : `${log}:`)
    }
    for (const [n, row] of rows.entries()) {
      if (
        result[`new${n}`] === 'true' ||
        (await this.belongsToAnother(sql, has, String(result.prefix), kind, row)) ||
        !row.decides
      ) {
        continue
      }
      const { messageId, originMessageId = messageId } = message
      if (originMessageId !== messageId && !markOf(message) && (rows.length === 1 || result.new1 === 'true')) {
        const skipped = `skipped message ${messageId}, a copy of a processed one`
        console.warn(`leat: inbox ${this.consumer}: ${skipped}; to process it, republish it with --again`)
      }
      return { first: false, id: result.id }
    }
    return { first: true, id: result.id }
  }

  /** Resolves to whether a row that exists stands only for other messages, or for the other kind of number. */
  private async belongsToAnother(sql: Sql, has: (note: string) => Promise<boolean>, prefix: string, kind: Kind, row: InboxRow) {
    const text = prefix + row.text
    if (row.decides && row.role === 'shared') {
      if ((await has(`copy:${text}`)) || (await has(`origin:${text}`))) {
        return true
      }
    } else if (row.decides && row.role !== 'exclusive' && (await has(`copy:${text}`))) {
      return this.note(sql, `origin:${text}`)
    }
    if (!isNumber(text)) {
      return false
    }
    const isNew = (await has(`${kind === 'id' ? 'key' : 'id'}:${text}`)) && (await this.note(sql, `${kind}:${text}`))
    if (isNew && row.role !== 'exclusive') {
      await this.note(sql, `${row.role === 'shared' ? 'copy' : 'origin'}:${text}`)
    }
    return isNew
  }

  /** Adds a bookkeeping row, and resolves to whether it is new. */
  private async note(sql: Sql, note: string): Promise<boolean> {
    const insert = `insert into ${this.table} (consumer, message) values ($1, $2) on conflict do nothing returning 1`
    return (await sql(insert, [this.notes, note])).length > 0
  }

  /**
   * Resolves to whether a bookkeeping row exists. In a serializable transaction, a read would conflict with the inserts of all
   * other handlers. An insert that is undone does not.
   */
  private async has(sql: Sql, note: string, mayRead: boolean): Promise<boolean> {
    if (mayRead) {
      return (await sql(`select 1 from ${this.table} where consumer = $1 and message = $2`, [this.notes, note])).length > 0
    }
    await sql('savepoint leat_probe')
    const added = await this.note(sql, note)
    await sql('rollback to savepoint leat_probe')
    await sql('release savepoint leat_probe')
    return !added
  }
}

/**
 * Returns the statement that adds rows, whose texts are the values from $4 on, with their notes. The ids of a log get a prefix,
 * unless it is the first log of the consumer. $3 is that prefix, or with lookUp the log. If the prefix remains unknown, the
 * statement only tries to make that log the first.
 */
function insertion(table: string, rows: InboxRow[], kind: Kind, lookUp: boolean): string {
  const found = `case when not ${serializable} then (
    select case count(*) when 2 then '' when 1 then $3::text || ':' end from ${table}
    where consumer = $2::text and message in ('adopted', 'log:' || $3::text)) end`
  const inserts: string[] = []
  const insert = (name: string, values: string, condition: string) => {
    inserts.push(`${name} as (insert into ${table} (consumer, message) select ${values} from place
      where prefix is not null and (${condition}) on conflict do nothing returning 1)`)
    return `exists (select from ${name})`
  }
  const results = rows.map((row, n) => {
    const text = `prefix || $${n + 4}::text`
    const added = insert(`row${n}`, `$1::text, ${text}`, 'true')
    if (isNumber(row.text)) {
      insert(`tag${n}`, `$2::text, '${kind}:' || ${text}`, `prefix = '' and ${added}`)
    }
    let isNew = added
    if (lookUp && (row.role === 'origin' || row.role === 'shared')) {
      isNew += ` or case when ${serializable} then false else exists (select from ${table}
        where consumer = $2::text and message in ('origin:' || ${text}, 'copy:' || ${text})) end`
    }
    if (row.role === 'origin') {
      isNew = `${added} or ${insert(`note${n}`, `$2::text, 'origin:' || ${text}`, isNew)}`
    } else if (row.role === 'shared') {
      insert(`note${n}`, `$2::text, 'copy:' || ${text}`, added)
    }
    return `(${isNew})::text as new${n}`
  })
  const keep = `insert into ${table} (consumer, message, at)`
  return `with place as (select ${lookUp ? found : '$3::text'} as prefix),
    claim as (${keep} select $2::text, 'adopted', '9999-01-01' from place where prefix is null on conflict do nothing returning 1),
    home as (${keep} select $2::text, 'log:' || $3::text, '9999-01-01' from claim on conflict do nothing),
    ${inserts.join(',\n')}
    select prefix, (${serializable})::text as serializable, txid_current()::text as id, ${results.join(', ')} from place`
}
