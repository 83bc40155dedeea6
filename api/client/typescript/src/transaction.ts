// A transaction that the client shares with the application's code. The inbox and the projector use it.

import { type BuiltIn, ignore, type Sql, sqlOf } from './adapter.js'
import { asyncStorage } from './causes.js'
import { Nack } from './failure.js'
import { type Warn, watched, watchWait } from './long_waits.js'
import { abortable } from './pauses.js'

/** A retry cannot repair this failure: it would skip the rest of the effect, or repeat its beginning. */
export class PartialCommit extends Nack {
  constructor(cause: unknown) {
    const reason = 'The handler committed its transaction and then failed, so a part of its changes is stored.'
    super(reason, { action: 'deadLetter', errorClass: 'PartialCommit' }, { cause })
  }
}

/** Throws unless an argument has the right type, since not every caller has a compiler. An empty string is missing. */
export function expect(name: string, value: unknown, type: 'string' | 'function'): void {
  if (typeof value !== type || value === '') {
    throw new TypeError(`${name} must be a ${type}, not ${value === '' ? 'empty' : typeof value}.`)
  }
}

/** Throws unless an argument can be a name. A number stands for its digits. */
export function expectName(name: string, value: unknown): void {
  expect(name, Number.isFinite(value) ? String(value) : value, 'string')
}

/** Returns an error and its causes, among which an ORM keeps the error of its driver. */
export function chainOf(error: unknown, depth = 10): Record<string, unknown>[] {
  if (typeof error !== 'object' || !error || depth === 0) {
    return []
  }
  const { cause, meta } = error as { cause?: unknown; meta?: { driverAdapterError?: unknown } }
  return [error as Record<string, unknown>, ...chainOf(cause ?? meta?.driverAdapterError, depth - 1)]
}

/** Returns the SQLSTATE of an error from PostgreSQL, or ''. Prisma calls it originalCode. */
export function stateOf(error: unknown): string {
  const found = chainOf(error).find((link) => link.originalCode || ('severity' in link && link.code))
  return String(found?.originalCode ?? found?.code ?? '')
}

function mentions(error: unknown, text: string): boolean {
  return chainOf(error).some(({ message }) => String(message).includes(text))
}

/** Whether node-postgres has stopped waiting for a statement, which may or may not run. */
export function timedOut(error: unknown): boolean {
  return mentions(error, 'Query read timeout')
}

/** Whether the server has closed the connection. */
export function disconnected(error: unknown): boolean {
  const texts = ['Connection terminated unexpectedly', 'not queryable', 'ECONNRESET', 'EPIPE']
  return stateOf(error) === '57P01' || texts.some((text) => mentions(error, text))
}

/** A transaction in which the current code runs, and the object that it has taken. It has no tx after its end. */
interface Scope {
  taken: object
  tx?: BuiltIn
}

const enclosing = asyncStorage<Scope[]>()

/** By connection or transaction: the latest call on it. Concurrent calls take turns. */
const turns = new WeakMap<object, Promise<unknown>>()

/**
 * Runs work in a transaction of a database, or in a savepoint of a transaction. Inside other work on the same connection, it joins
 * that transaction.
 *
 * @param given the application's object, for which source is the adapter.
 */
export async function transact<R>(given: object, source: BuiltIn, work: (tx: Transaction) => Promise<R>): Promise<R> {
  const taken = source.inTransaction ? given : source.single
  if (!taken) {
    return new Transaction(source).run(work)
  }
  const scopes = enclosing?.getStore() ?? []
  const outer = scopes.find((scope) => scope.taken === taken && scope.tx)
  if (outer?.tx) {
    return transact(outer, outer.tx, work)
  }
  const enclosed = async (tx: Transaction) => {
    const scope: Scope = { taken, tx: tx.adapter }
    try {
      return await (enclosing ? enclosing.run([...scopes, scope], () => work(tx)) : work(tx))
    } finally {
      scope.tx = undefined
    }
  }
  const result = Promise.resolve(turns.get(taken)).then(() => new Transaction(source).run(enclosed))
  turns.set(taken, result.catch(ignore))
  return result
}

async function savepoint<R>(tx: BuiltIn, work: (tx: BuiltIn) => Promise<R>): Promise<R> {
  const sql = sqlOf(tx)
  await sql('savepoint leat')
  try {
    const result = await work({ inTransaction: true, sql, execute: sql, share: (watch) => tx.share(watch) })
    await sql('release savepoint leat')
    return result
  } catch (error) {
    await sql('rollback to savepoint leat')
    await sql('release savepoint leat')
    throw error
  }
}

const commitStatement = /^\s*(commit|end)(\s+(work|transaction))?[\s;]*$/i
/** A false match only costs a round trip. */
const mayEnd = /(^|;|\*\/|--.*\n)\s*(commit|end|rollback|abort)\b/i
const rolledBack = 'The handler rolled back the transaction that it was given; use a savepoint instead.'
const inFailedTransaction = '25P02'

/** Commits the client's own record and the application's changes together, or fails. */
export class Transaction {
  /** Whether the database has granted the transaction. */
  begun = false
  /** Whether the connection has failed, so that its state is unknown. */
  lost = false
  /** Whether the application is known to have committed by itself. */
  committed = false
  adapter: BuiltIn
  readonly sql: Sql = (text, values) => watched(sqlOf(this.adapter)(text, values), this.warn)
  /** PostgreSQL's ID of the transaction, once the application has a share in it. */
  private id?: string
  private open = true
  private committing = false
  /** The error of a statement whose outcome is unknown. */
  private doubt?: unknown
  /** Why the work failed. A library whose rollback fails too would report that instead. */
  private failure?: { error: unknown }

  constructor(
    private readonly source: BuiltIn,
    private readonly warn?: Warn,
  ) {
    this.adapter = source
  }

  /** Whether it is a savepoint in a transaction of the application. */
  get joined(): boolean {
    return this.source.inTransaction
  }

  /** Runs work and commits. The signal stops waiting for the database. */
  async run<R>(work: (tx: Transaction) => Promise<R>, signal?: AbortSignal): Promise<R> {
    const { source } = this
    // Before the attempt, the library connects and begins. After it, the library commits or rolls back.
    let endWait = watchWait(this.warn)
    let settled = false
    const attempt = async (tx: BuiltIn) => {
      endWait()
      try {
        return await this.attempt(tx, work, signal)
      } finally {
        endWait = settled ? ignore : watchWait(this.warn)
      }
    }
    try {
      return await abortable(source.transaction ? source.transaction(attempt, signal) : savepoint(source, attempt), signal)
    } catch (thrown) {
      this.open = false
      this.lost ||= !this.failure && !stateOf(thrown)
      const { error } = this.failure ?? { error: thrown }
      throw this.committed ? new PartialCommit(error) : error
    } finally {
      settled = true
      endWait()
    }
  }

  /**
   * Returns the transaction as the application gets it: it defers a commit, and takes no statement after the end.
   *
   * @param id the result of txid_current, if the caller has it already.
   */
  async share(id?: unknown): Promise<unknown> {
    this.id = String(id ?? (await this.sql('select txid_current()::text as id'))[0]?.id)
    return this.adapter.share((text, send) => this.watch(text, send))
  }

  private async attempt<R>(tx: BuiltIn, work: (tx: Transaction) => Promise<R>, signal?: AbortSignal): Promise<R> {
    signal?.throwIfAborted()
    this.adapter = tx
    this.begun = true
    try {
      const result = await abortable(work(this), signal)
      this.open = false
      await this.finish()
      return result
    } catch (error) {
      this.open = false
      this.failure = { error }
      if (!this.joined) {
        // After a commit without a response, a committed transaction proves nothing against the handler.
        this.lost = signal?.aborted || (this.committing && !stateOf(error)) || !(await this.examine(signal))
        if (this.lost) {
          tx.close?.()
        }
      }
      throw error
    }
  }

  /** Fails unless the application has left the transaction intact. It also fails after a swallowed error of a statement. */
  private async finish(): Promise<void> {
    if (this.doubt) {
      throw this.doubt
    }
    if (!this.id) {
      return
    }
    const id = BigInt(this.id)
    const intact = `txid_current() = ${id} or txid_status(${id}) = 'committed'`
    if (this.adapter.commitAfter) {
      this.committing = true
      const marker = 'rolled back by the handler: ' // the cast fails, and its error repeats this text in any language
      const commit = this.adapter.commitAfter(`select ('${marker}' || txid_current())::integer where not (${intact})`)
      await watched(commit, this.warn).catch((error) => {
        this.committing = !mentions(error, marker)
        throw this.committing ? error : new Error(rolledBack)
      })
      return
    }
    const [current] = await this.sql(`select txid_current()::text as id where ${intact}`)
    if (!current) {
      throw new Error(rolledBack)
    }
    this.committed = current.id !== this.id
  }

  /** After a failure, finds out whether the application has committed, and resolves to whether the connection works. */
  private async examine(signal?: AbortSignal): Promise<boolean> {
    const ask = async () => {
      // A failed transaction answers no question. The new one catches stray statements, and is the library's to roll back.
      await this.sql('rollback and chain').catch(ignore)
      await this.noteCommit()
    }
    return abortable(ask(), signal).then(
      () => true,
      (error) => stateOf(error) === inFailedTransaction,
    )
  }

  private async noteCommit(): Promise<void> {
    const [row] = await this.sql('select txid_status($1::bigint) as status', [this.id])
    this.committed ||= row?.status === 'committed'
  }

  /** Sends a statement of the application. If that ends the transaction, another begins, so that the rest can be rolled back. */
  private async watch<R>(text: string, send: (text: string) => Promise<R>): Promise<R> {
    if (!this.open) {
      throw new Error('The transaction of this handler has ended.')
    }
    if (commitStatement.test(text)) {
      return send('select 1')
    }
    let result: R
    try {
      result = await send(text)
    } catch (error) {
      this.doubt ??= timedOut(error) ? error : undefined
      throw error
    }
    if (this.open && mayEnd.test(text)) {
      // Note a commit now, because a lost connection cannot be asked.
      this.committed ||= [result].flat().some((one) => Object(one).command === 'COMMIT')
      await this.sql('begin') // after a rollback to a savepoint, this does nothing
      await this.noteCommit()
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
export async function createTable(sql: Sql, table: string, missing: string, lock: string, columns: string): Promise<void> {
  if ((await sql(missing, [table])).length > 0) {
    // Take a lock, because "create table if not exists" can fail when workers run it concurrently.
    await sql(`do $leat$ begin
      perform pg_advisory_xact_lock(hashtext('${lock}'));
      create table if not exists ${table} (${columns});
    end $leat$`)
  }
}
