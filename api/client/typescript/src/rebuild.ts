// Rebuilds the rows of single keys in a read model. docs/reference/read-models.md has the protocol.

import type { BuiltIn, Database } from './adapter.js'
import { atLeastOne } from './consumer.js'
import { type Decode, type DecodeOptions, decoding } from './decode.js'
import { LeatError } from './error.js'
import { describe } from './failure.js'
import { checkKey } from './history.js'
import { type Buffered, KeyReader, type KeysPage } from './key_reader.js'
import { Offsets, Outage } from './offsets.js'
import { pauses, sleep } from './pauses.js'
import { opened } from './payload.js'
import { type ProjectOptions, poolOf } from './projection.js'
import type { StreamMessage } from './subscription.js'
import { expect, expectName, stateOf, Transaction } from './transaction.js'
import type { Transport } from './transport.js'
import type { Schemas } from './types.js'

/** What a rebuild needs in addition to the options of its projector. */
export interface RebuildOptions<Tx = Database> {
  /** The routing keys. */
  keys: Iterable<string>
  /** Deletes all that the handler has written for a key. */
  deleteRows: (tx: Tx, key: string) => unknown
}

/** What has become of the keys of a rebuild. */
export interface RebuildResult {
  /** The number of keys that were rebuilt. A key without messages counts too. */
  rebuilt: number
  /** The other keys: the parking queue has a message of the key, or retention may have removed one. */
  refused: Map<string, 'parked' | 'trimmed'>
}

export type AnyRebuildOptions<T> = Omit<ProjectOptions, 'pool'> & { pool: unknown } & RebuildOptions<never> & DecodeOptions<T>

const lockNotAvailable = '55P03'
/** The SQLSTATEs of a serialization failure, a deadlock and a lock timeout. */
const conflicts = ['40001', '40P01', lockNotAvailable]

/** Rolls back the transaction of a key that the broker has refused. */
class KeyRefused extends Error {
  constructor(readonly reason: 'parked' | 'trimmed') {
    super(`The key is ${reason}.`)
  }
}

/** Rolls back a transaction that has locked the wrong row, as it does during a split. */
class OtherPartition extends Error {
  constructor(readonly partition: number) {
    super(`The key is in partition ${partition}.`)
  }
}

/** Serves one call of rebuildKeys. */
export class Rebuilder<T> {
  private readonly database: BuiltIn
  private readonly offsets: Offsets
  private readonly keys: string[]
  private readonly reader: KeyReader<T>
  private readonly decode?: Decode
  private readonly maxBatch: number
  /** The offsets are known to belong to this log. */
  private checkedLog = ''

  constructor(
    private readonly client: Transport,
    stream: string,
    private readonly point: string,
    private readonly handler: (tx: never, messages: StreamMessage<T>[]) => unknown,
    private readonly options: AnyRebuildOptions<T>,
  ) {
    expectName('stream', stream)
    expectName('point', point)
    expect('deleteRows', options.deleteRows, 'function')
    if (typeof options.keys !== 'object') {
      throw new TypeError('keys must be an array of keys.')
    }
    const keys = [...options.keys]
    keys.forEach(checkKey)
    this.keys = [...new Set(keys.map(String))]
    this.maxBatch = options.maxBatch ?? 100
    atLeastOne('maxBatch', this.maxBatch)
    this.database = poolOf(options.pool)
    this.decode = decoding(options.decode)
    this.offsets = new Offsets(options.table ?? 'leat_offsets', stream, point)
    this.reader = new KeyReader(client, { name: stream, point }, this.keys, options.signal)
  }

  async run(): Promise<RebuildResult> {
    await this.reader.open()
    await this.transact((tx) => this.offsets.create(tx.sql))
    const { id: log } = await this.client.call('get', '/v1/log/identity', {}, { signal: this.options.signal })
    const result: RebuildResult = { rebuilt: 0, refused: new Map() }
    for (const key of this.keys) {
      try {
        await this.rebuild(key, log)
        result.rebuilt++
      } catch (error) {
        if (!(error instanceof KeyRefused)) {
          throw error instanceof Outage ? error.cause : error // only a projector waits for its database
        }
        result.refused.set(key, error.reason)
      }
      this.reader.nextKey()
    }
    return result
  }

  private transact(work: (tx: Transaction) => Promise<void>): Promise<void> {
    return new Transaction(this.database, (text) => this.warn(text)).run(work, this.options.signal)
  }

  private warn(text: string): void {
    this.client.warn(`point ${this.point}: ${text}`)
  }

  /** Rebuilds a key, and does so again if the repair of a parked message may have overlapped its transaction. */
  private async rebuild(key: string, log: string): Promise<void> {
    for (;;) {
      const { refusal, partition, parkedFrom } = await this.reader.catchUp()
      if (refusal) {
        throw new KeyRefused(refusal)
      }
      await this.retry(key, partition, log)
      if (parkedFrom === undefined || !(await this.reader.request({ parkedFrom })).repeat) {
        return
      }
    }
  }

  /** Repeats the transaction of a key until it has had the right lock, and no conflict. */
  private async retry(key: string, partition: number, log: string): Promise<void> {
    for (const pause = pauses(); ;) {
      try {
        return await this.transact((tx) => this.replaceRows(tx, key, partition, log))
      } catch (error) {
        if (error instanceof OtherPartition) {
          partition = error.partition
          continue
        }
        if (!conflicts.includes(stateOf(error))) {
          throw error
        }
        if (stateOf(error) === lockNotAvailable) {
          this.warn('waiting for a lock to rebuild a key')
        }
        await sleep(Math.min(pause(), 1000), this.options.signal)
      }
    }
  }

  /** The transaction of a key. */
  private async replaceRows(tx: Transaction, key: string, partition: number, log: string): Promise<void> {
    let page = checked(await this.reader.readLast(await this.lock(tx, partition)), partition)
    if (log !== this.checkedLog) {
      await this.offsets.bind(tx.sql, log)
      this.checkedLog = log
    }
    const shared = (await tx.share()) as never
    await this.options.deleteRows(shared, key)
    const { below } = page
    await this.apply(tx, shared, this.reader.history, below)
    // The rest of a history that does not fit in memory. Locking again shows the projector that this session is not frozen.
    while (page.more) {
      page = checked(await this.reader.request({ cursor: page.cursor, offsets: await this.lock(tx, partition) }), partition)
      await this.apply(tx, shared, this.reader.messagesOf(page), below)
    }
  }

  private async lock(tx: Transaction, partition: number): Promise<Schemas['StoredOffset'][]> {
    const { rows } = await this.offsets.lock(tx.sql, [partition])
    return [...rows.values()]
  }

  /** Calls the handler for the messages below an offset. */
  private async apply(tx: Transaction, shared: never, history: Buffered<T>[], below: number): Promise<void> {
    const due = history.map(({ message }) => message).filter(({ offset }) => offset < below)
    for (let start = 0; start < due.length; start += this.maxBatch) {
      if (tx.committed) {
        throw new Error('The transaction was ended before the key was complete.')
      }
      const batch = due.slice(start, start + this.maxBatch)
      try {
        const messages = batch.map((message) => opened(message, this.client.options.bigints))
        await this.handler(shared, this.decode ? await Promise.all(messages.map(this.decode)) : messages)
      } catch (cause) {
        const { key, offset } = batch[0] as StreamMessage<T>
        throw new Error(`rebuild key ${JSON.stringify(key)}: offset ${offset}: ${describe(cause).reason}`, { cause })
      }
    }
  }
}

/** Throws unless a page that was read under the lock on this partition lets the transaction go on. */
function checked(page: KeysPage, partition: number): KeysPage {
  if (page.mismatch) {
    throw new LeatError('offset_mismatch', page.mismatch)
  }
  if (page.refusal) {
    throw new KeyRefused(page.refusal)
  }
  if (page.partition !== partition) {
    throw new OtherPartition(page.partition)
  }
  return page
}
