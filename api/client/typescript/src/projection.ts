// Keeps a read model in a PostgreSQL database up to date. The Go and Python clients use the same table.

import type { BatchOptions } from './consumer.js'
import { LeatError } from './error.js'
import { type Database, quoted } from './inbox.js'
import { pauses, sleep } from './pauses.js'
import type { StreamMessage, SubscribeOptions } from './subscription.js'

interface Emitter {
  on(event: 'error', listener: () => void): unknown
  off(event: 'error', listener: () => void): unknown
}

/** A Pool of node-postgres. */
export interface Pool extends Emitter {
  connect(): Promise<Connection>
}

type Connection = Database & Emitter & { release(destroy?: boolean): void }

export interface ProjectOptions extends BatchOptions, Pick<SubscribeOptions, 'signal' | 'partitions'> {
  /** The database with the read model. */
  pool: Pool
  /** Has the offsets, and is created if it is missing. It may have a schema. Default: leat_offsets. */
  table?: string
}

/** What a projection needs of the client. */
interface Subscriber {
  subscribeBatches<T>(
    stream: string,
    handler: (messages: StreamMessage<T>[]) => unknown,
    options: SubscribeOptions & BatchOptions,
  ): Promise<void>
  warn(text: string, cause?: unknown): void
}

/** By partition: the last message that was applied. */
type Offsets = Map<number, { offset: number; messageId: number }>

/** Applies each batch of a subscription in one transaction, together with its last offset. */
export class Projection<T> {
  private readonly table: string
  private readonly stop = new AbortController()
  private readonly signal: AbortSignal

  constructor(
    private readonly client: Subscriber,
    private readonly stream: string,
    private readonly point: string,
    private readonly handler: (tx: Database, message: StreamMessage<T>) => unknown,
    private readonly options: ProjectOptions,
  ) {
    if (!point || !options.pool) {
      throw new TypeError('A projection needs a point and a pool.')
    }
    this.table = quoted(options.table ?? 'leat_offsets')
    this.signal = AbortSignal.any([this.stop.signal, options.signal ?? this.stop.signal])
  }

  async run(): Promise<void> {
    const { stream, point, signal } = this
    const { pool, partitions, maxBatch } = this.options
    pool.on('error', ignore)
    try {
      await this.transaction((tx) => this.create(tx))
      const options = { point, from: 'earliest', partitions, maxBatch, signal, reportFailures: true }
      await this.client.subscribeBatches<T>(stream, (batch) => this.handle(batch), options)
    } catch (error) {
      if (error !== interrupted) {
        throw error
      }
    } finally {
      pool.off('error', ignore)
    }
  }

  private async transaction(work: (tx: Database) => Promise<void>): Promise<void> {
    const connection = await this.options.pool.connect()
    let failed = true
    connection.on('error', ignore)
    try {
      await connection.query('begin')
      await work(connection)
      await connection.query('commit')
      failed = false
    } finally {
      connection.release(failed) // closing it rolls back
      connection.off('error', ignore)
    }
  }

  /** It needs no right to create tables if the table exists. */
  private async create(tx: Database): Promise<void> {
    if ((await tx.query('select where to_regclass($1) is null', [this.table])).rowCount) {
      // Runners start together, and "if not exists" alone lets one of them fail.
      await tx.query(`select pg_advisory_xact_lock(hashtext('leat_offsets'));
        create table if not exists ${this.table} (
          stream text not null,
          point text not null,
          partition integer not null,
          stream_offset bigint not null,
          message_id bigint not null,
          primary key (stream, point, partition)
        )`)
    }
  }

  private async handle(messages: StreamMessage<T>[]): Promise<void> {
    const batch = messages.filter((message) => !('leat-erased' in message.headers && message.raw.length === 0))
    for (const pause = pauses(); batch.length > 0; ) {
      let began = false
      try {
        return await this.transaction(async (tx) => {
          const last = await this.lock(tx, batch)
          began = true
          await this.apply(tx, batch, last)
        })
      } catch (error) {
        if (began) {
          throw error
        }
        this.client.warn(`point ${this.point}: waiting for the database of the read model`, error) // no message is to blame
      }
      await sleep(pause(), this.signal)
      if (this.signal.aborted) {
        throw interrupted
      }
    }
  }

  /** Returns the offsets of a batch's partitions, and keeps other runners from them until the transaction ends. */
  private async lock(tx: Database, batch: StreamMessage<T>[]): Promise<Offsets> {
    const { rows } = await tx.query(
      `insert into ${this.table} as c select distinct $1::text, $2::text, p, -1, 0 from unnest($3::integer[]) p order by p
      on conflict (stream, point, partition) do update set stream_offset = c.stream_offset
      returning partition, stream_offset, message_id`,
      [this.stream, this.point, batch.map(partitionOf)],
    )
    return new Map(
      rows.map((row) => [Number(row.partition), { offset: Number(row.stream_offset), messageId: Number(row.message_id) }]),
    )
  }

  private async apply(tx: Database, batch: StreamMessage<T>[], last: Offsets): Promise<void> {
    let passed = 0
    for (const message of batch) {
      const { offset, messageId } = message
      const stored = last.get(partitionOf(message))
      if (!stored || offset > stored.offset) {
        await this.handler(tx, message)
        last.set(partitionOf(message), { offset, messageId })
      } else if (messageId <= stored.messageId) {
        passed++ // ids rise with the offsets
      } else {
        this.stop.abort() // a subscription that is ending reports no failures
        throw new LeatError(
          'offset_mismatch',
          'The stream has other messages than those that were applied: rebuild the read model.',
        )
      }
    }
    const reached = [...last.values()]
    await tx.query(
      `update ${this.table} c set stream_offset = n.stream_offset, message_id = n.message_id
      from unnest($3::integer[], $4::bigint[], $5::bigint[]) n (partition, stream_offset, message_id)
      where c.stream = $1 and c.point = $2 and c.partition = n.partition`,
      [this.stream, this.point, [...last.keys()], reached.map((m) => m.offset), reached.map((m) => m.messageId)],
    )
    if (passed > 0) {
      const advice = `to rebuild, delete its offsets in ${this.table}`
      this.client.warn(`point ${this.point}: passed ${passed} messages that were applied before; ${advice}`)
    }
  }
}

const interrupted = Symbol('The runner ended while it waited for its database.')

/** Without a listener, node-postgres ends the process when a connection breaks. The next query fails anyway. */
function ignore(): void {}

function partitionOf({ lease = '0' }: StreamMessage<unknown>): number {
  return Number.parseInt(lease, 10)
}
