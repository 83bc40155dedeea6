// api/internal/apptx/doc.go explains the rows of an inbox.

import { createTable, type Database, expect, guard, quoted, transact } from './transaction.js'
import type { Schemas } from './types.js'

type Message = Partial<Omit<Schemas['Delivery'], 'headers'>> & {
  stream?: string
  log?: string
  headers?: Record<string, unknown>
}

const columns = `consumer text not null, message text not null, at timestamptz not null default clock_timestamp(),
  primary key (consumer, message)`
// A table of this name in a later schema of the search path is another inbox.
const missing = `select where to_regclass(
  case when strpos($1, '"."') = 0 then quote_ident(current_schema()) || '.' else '' end || $1) is null`

/** Returns the id that a message shares with the copies of its origin in the same channel. */
function sharedId(message: Message): string {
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
  /** The consumer name of the bookkeeping rows. */
  private readonly notes: string
  private readable?: boolean

  /**
   * @param consumer each handler of the same messages needs its own name.
   * @param table may have a schema. Consumers may share it.
   */
  constructor(
    private readonly consumer: string,
    table = 'leat_inbox',
  ) {
    expect('The consumer of an inbox', consumer, 'string')
    this.notes = `leat:${consumer}`
    this.table = quoted(table)
  }

  /** Creates the table if it does not exist. */
  async create(database: Database): Promise<void> {
    await createTable(guard(database), this.table, missing, 'leat_inbox', columns)
  }

  /**
   * Calls effect in a transaction and commits it, unless the message was processed before. Resolves to whether it did. An
   * exception rolls back, so the effect runs again at the next attempt. The effect must not end the transaction. A Client that
   * cannot roll back is closed.
   *
   * @param message or a business key. A message that is republished to the same channel counts as processed, unless it was
   * recalled with --again.
   * @param options key is a business key to record instead of the message's id, so that a recall still repeats the effect.
   */
  async once(
    database: Database,
    message: { messageId: number } | string,
    effect: (tx: Database) => unknown,
    options: { key?: string } = {},
  ): Promise<boolean> {
    const given = typeof message === 'object' && /^\d+$/.test(String(message?.messageId)) ? message : undefined
    const key = given ? options.key : (message as string)
    if (!given || 'key' in options) {
      expect('A key of the inbox, unless it is a message,', key, 'string')
    }
    expect('effect', effect, 'function')
    return transact(database, async (tx) => {
      const first = await this.enter(tx, given ?? {}, key)
      if (first) {
        await effect(tx)
      }
      return first
    })
  }

  /** Forgets the ids that are older than age, such as '7 days', which must exceed any time between two deliveries. */
  async prune(database: Database, age: string): Promise<number> {
    expect('age', age, 'string')
    const cutoff = 'clock_timestamp() - $3::interval'
    // Keep a number that a message's id and a business key share until both are old.
    const prune = `with notes as (delete from ${this.table} where consumer = $2 and at < ${cutoff})
      delete from ${this.table} entry where consumer = $1 and at < ${cutoff} and not exists (
        select from ${this.table} tag where tag.consumer = $2 and tag.message in ('id:' || entry.message, 'key:' || entry.message)
          and tag.at >= ${cutoff})`
    return (await guard(database).query(prune, [this.consumer, this.notes, age])).rowCount ?? 0
  }

  /** Records a message or its business key, and resolves to whether it is new. */
  private async enter(tx: Database, message: Message, key?: string): Promise<boolean> {
    if (!this.readable) {
      const { rowCount } = await tx.query(`select where has_table_privilege($1::text, 'select')`, [this.table])
      if (!rowCount && this.readable === undefined) {
        console.warn(`leat: inbox ${this.consumer}: without SELECT on ${this.table}, it cannot tell logs apart`)
      }
      this.readable = Boolean(rowCount)
    }
    const prefix = key ? '' : await this.prefix(tx, message.log)
    const shared = key ?? sharedId(message)
    const add = (entry: string) => this.add(tx, key ? 'key' : 'id', prefix + entry)
    const mark = message.headers?.['leat-recall']
    if (mark && typeof mark === 'string') {
      const first = await add(`${shared}#${mark}`)
      await add(shared)
      return first
    }
    const first = await add(shared)
    const own = key || shared === String(message.messageId) ? first : await add(String(message.messageId))
    const { messageId, originMessageId = messageId } = message
    if (!first && (own || (key && originMessageId !== messageId))) {
      const skipped = `skipped message ${messageId}, a copy of a processed one`
      console.warn(`leat: inbox ${this.consumer}: ${skipped}; to process it, republish it with --again`)
    }
    return first && own
  }

  /** Resolves to what precedes the ids of a log. The first log that the consumer meets has no prefix. */
  private async prefix(tx: Database, log?: string): Promise<string> {
    if (!log || !this.readable) {
      return ''
    }
    const values = [this.notes, `log:${log}`]
    const home = `select from ${this.table} where consumer = $1 and message in ('adopted', $2)`
    let { rowCount } = await tx.query(home, values)
    if (!rowCount) {
      const insert = `insert into ${this.table} (consumer, message, at)`
      await tx.query(
        `with claim as (${insert} values ($1, 'adopted', '9999-01-01') on conflict do nothing returning 1)
        ${insert} select $1, $2, '9999-01-01' from claim on conflict do nothing`,
        values,
      )
      rowCount = (await tx.query(home, values)).rowCount
    }
    return rowCount === 2 ? '' : `${log}:`
  }

  /** Resolves to whether an entry is new. A tag says whether a number is an id or a business key. */
  private async add(tx: Database, kind: 'id' | 'key', entry: string): Promise<boolean> {
    const insert = `insert into ${this.table} (consumer, message)`
    const tag = /^\d+$/.test(entry) ? `${kind}:${entry}` : ''
    const { rowCount } = await tx.query(
      `with entry as (${insert} values ($1, $2) on conflict do nothing returning 1),
      tag as (${insert} select $3::text, $4::text from entry where $4::text <> '' on conflict do nothing)
      select from entry`,
      [this.consumer, entry, this.notes, tag],
    )
    if (rowCount || !tag || !this.readable) {
      return Boolean(rowCount)
    }
    const share = `${insert} select consumer, $2 from ${this.table} where consumer = $1 and message = $3 on conflict do nothing`
    return Boolean((await tx.query(share, [this.notes, tag, `${kind === 'id' ? 'key' : 'id'}:${entry}`])).rowCount)
  }
}
