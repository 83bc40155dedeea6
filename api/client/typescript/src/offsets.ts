// The table in which a read model stores its offsets. The Go and Python clients use the same statements.

import type { Sql } from './adapter.js'
import { LeatError } from './error.js'
import { createTable, quoted } from './transaction.js'
import type { Schemas } from './types.js'

/** By partition: the last message that was applied. The broker defines the negative rows. */
export type Rows = Map<number, Schemas['StoredOffset']>

/** All rows of a point, of which a transaction has locked some. */
export interface Held {
  rows: Rows
  locked: number[]
}

/** Makes the runner wait and repeat a transaction. */
export class Outage extends Error {
  constructor(cause: unknown, of = 'the database of the read model') {
    super(`waiting for ${of}`, { cause })
  }
}

const columns = `stream text not null, point text not null, partition integer not null, stream_offset bigint not null,
  message_id bigint not null, primary key (stream, point, partition)`
const key = `hashtext(concat_ws('/', to_regclass($4)::oid, $1::text, $2::text))`

/** The rows of one point. */
export class Offsets {
  readonly table: string
  private readonly names: string[]

  constructor(table: string, stream: string, point: string) {
    this.table = quoted(table)
    this.names = [stream, point]
  }

  /**
   * Creates the table if it is missing, and checks the privileges on it. Only the start fails for a missing privilege. Later it
   * counts as an outage, because a restore grants them last.
   */
  async create(sql: Sql): Promise<void> {
    await createTable(sql, this.table, 'select 1 where to_regclass($1) is null', 'leat_offsets', columns)
    const denied = `select p from unnest(array['SELECT', 'INSERT', 'UPDATE']) p where not has_any_column_privilege($1::text, p)`
    const rows = await sql(denied, [this.table])
    if (rows.length > 0) {
      throw new Error(`The database role needs ${rows.map(({ p }) => p).join(', ')} on the offsets table ${this.table}.`)
    }
    await this.read(sql) // fails if the table has other columns
  }

  private async read(sql: Sql): Promise<Rows> {
    const read = `select partition, stream_offset as offset, message_id as id from ${this.table} where stream = $1 and point = $2`
    const rows: Rows = new Map()
    for (const row of await sql(read, this.names)) {
      const partition = Number(row.partition)
      rows.set(partition, { partition, offset: Number(row.offset), messageId: Number(row.id) })
    }
    return rows
  }

  /** Records the log of the offsets, and throws if they belong to another. */
  async bind(sql: Sql, log: string): Promise<void> {
    const { table, names } = this
    const query = (text: string) => sql(text, [...names, log]).catch((error) => Promise.reject(new Outage(error)))
    const rows = await query(`select lpad(to_hex(message_id), 16, '0') as log from ${table}
      where stream = $1 and point = 'leat:' || $2 and message_id <> ('x' || $3)::bit(64)::bigint
        and exists (select from ${table} where stream = $1 and point = $2 and stream_offset >= 0)`)
    if (rows[0]) {
      const detail =
        `The offsets of point ${names[1]} in ${table} belong to log ${rows[0].log}, but this broker has log ${log}. If the ` +
        'stream has moved, and the read model has all of its earlier messages, delete these offsets and start again.'
      throw new LeatError('offset_mismatch', detail)
    }
    await query(`insert into ${table} select $1::text, 'leat:' || $2, -1, -1, id from (select ('x' || $3)::bit(64)::bigint) log (id)
      where not exists (select from ${table} where stream = $1 and point = 'leat:' || $2 and message_id = id)
      on conflict (stream, point, partition) do update set message_id = excluded.message_id`)
  }

  /** Keeps other runners from some rows until the transaction ends. No message is to blame if that fails. */
  async lock(sql: Sql, locked: number[]): Promise<Held> {
    const { table, names } = this
    try {
      // The shared advisory locks in this query block nobody. They mark the database session as a projector's, so that
      // another projector can find and evict it if it stalls.
      await sql(
        `select set_config('lock_timeout', coalesce(nullif(current_setting('lock_timeout'), '0'), '5s'), true),
        array_agg(pg_advisory_xact_lock_shared(${key}, p)::text) from unnest($3::integer[]) p`,
        [...names, locked, table],
      )
      const lock = `insert into ${table} as c select $1::text, $2::text, p, -1, 0 from unnest($3::integer[]) p order by p
        on conflict (stream, point, partition) do update set stream_offset = c.stream_offset`
      if (locked.length > 0) {
        await sql(lock, [...names, locked])
      }
      return { rows: await this.read(sql), locked }
    } catch (error) {
      throw new Outage(error)
    }
  }

  /** Writes the locked rows. */
  async save(sql: Sql, { rows, locked }: Held): Promise<void> {
    if (locked.length === 0) {
      return
    }
    await sql(
      `update ${this.table} c set stream_offset = n.stream_offset, message_id = n.message_id
      from unnest($3::integer[], $4::bigint[], $5::bigint[]) n (partition, stream_offset, message_id)
      where c.stream = $1 and c.point = $2 and c.partition = n.partition`,
      [...this.names, locked, locked.map((n) => rows.get(n)?.offset), locked.map((n) => rows.get(n)?.messageId)],
    )
  }

  /** Ends the sessions of frozen runners that hold some of these rows, and resolves to whether there were any. */
  async evict(sql: Sql, rows: number[], idleSeconds: number): Promise<boolean> {
    const ended = await sql(
      `select pg_terminate_backend(a.pid) from pg_stat_activity a
      where a.datname = current_database() and a.wait_event_type = 'Client'
        and a.state_change < clock_timestamp() - make_interval(secs => $5)
        and a.pid in (
          select l.pid from pg_locks l
          where l.locktype = 'advisory' and l.objsubid = 2 and l.classid = ${key}::oid and l.objid::integer = any ($3::integer[]))`,
      [...this.names, rows, this.table, idleSeconds],
    )
    return ended.length > 0
  }
}
