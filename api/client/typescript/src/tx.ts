// Publishing and cancelling inside a database transaction of the application.

import { type Sql, sqlOf } from './adapter.js'
import { adapt } from './adapters/index.js'
import type { PublishOptions } from './client.js'
import { stringify } from './json.js'
import { type Warn, watchedSql } from './long_waits.js'
import { encode } from './payload.js'
import { expectName } from './transaction.js'

// The id comes as text, because the application may have changed how the driver parses a bigint. leat.publish takes the client's
// name from a setting.
const statement = `select leat.publish($1::text, decode($2::text, 'base64'), $3::text, $4::text::jsonb, $5::text, $6::smallint,
  coalesce($7::timestamptz, clock_timestamp() + $8::interval),
  coalesce($9::timestamptz, clock_timestamp() + nullif($10::interval, '0')),
  $11::text, $12::bigint[])::text as id
  from set_config('leat.client', $13::text, true)`

/** Stores the same message as publish would, and returns its id. */
export async function publishTx(
  tx: unknown,
  channel: string,
  payload: unknown,
  options: PublishOptions,
  warn: Warn,
  name = '',
): Promise<number> {
  const { routingKey } = options as { routingKey?: string }
  const { key = routingKey, priority = 0, delay, deliverAt, ttl, expiresAt, dedupId, causedBy } = options
  const sql = within(tx, warn)
  expectName('channel', channel)
  refuseObject('key', key)
  refuseObject('dedupId', dedupId)
  if ((delay && deliverAt) || (ttl && expiresAt)) {
    throw new TypeError('Give either delay or deliverAt, and either ttl or expiresAt.')
  }
  if (options.expectedVersion !== undefined) {
    throw new TypeError('An expectedVersion needs the SQL function leat.append_message.')
  }
  const encoded = encode(payload, options)
  const content = encoded instanceof Promise ? await encoded : encoded // during an await, the caller could change the payload
  const rows = await sql(statement, [
    channel,
    content.payloadBase64 ?? new TextEncoder().encode(stringify(content.payload)).toBase64(),
    key ?? '',
    stringify(content.headers ?? {}),
    content.contentType || (content.payloadBase64 === undefined ? 'application/json' : 'application/octet-stream'),
    priority,
    deliverAt,
    interval('delay', delay),
    expiresAt,
    interval('ttl', ttl),
    dedupId || null,
    causedBy,
    name,
  ])
  return Number(rows[0]?.id)
}

/** Cancels the waiting messages of a key, and returns their number. */
export async function cancelTx(tx: unknown, queue: string, key: string, warn: Warn): Promise<number> {
  const sql = within(tx, warn)
  expectName('queue', queue)
  refuseObject('key', key)
  const rows = await sql('select leat.cancel($1::text, $2::text)::text as cancelled', [queue, key])
  return Number(rows[0]?.cancelled)
}

/** Only the application knows whether a Client of node-postgres is in a transaction. */
function within(tx: unknown, warn: Warn): Sql {
  const adapter = adapt(tx)
  if (!adapter.inTransaction && adapter.single !== tx) {
    const instead = "pass the ORM's transaction, or the client that has begun it"
    throw new TypeError(`A pool or a database object would work outside your transaction: ${instead}.`)
  }
  return watchedSql(sqlOf(adapter), warn)
}

/** The driver would turn an object into JSON, and so into a key that nothing else has. It has a spelling for a few classes. */
function refuseObject(name: string, value: unknown): void {
  const spelled = value instanceof Date || ArrayBuffer.isView(value) || Object(value).toPostgres
  if ((value === Object(value) && !spelled) || Number.isNaN(value)) {
    throw new TypeError(`${name} must be a string.`)
  }
}

/** Spells a duration for PostgreSQL, which would accept what the broker refuses: a bare number, a negative one, or 1M. */
function interval(name: string, duration?: string): string | undefined {
  if (duration && duration !== '0' && !/[a-z]/i.test(duration)) {
    throw new TypeError(`${name} must be a duration with a unit, such as '5m', not ${duration}.`)
  }
  if (duration && /-|^[^P]*\d\s*M(?![A-Za-z])/.test(duration)) {
    throw new TypeError(`${name} must not be negative, or have the unit M, which could be minutes or months: ${duration}.`)
  }
  return duration ? duration.replace(/[µμ]/g, 'u').replace(/([a-z])(\d)/g, '$1 $2') : undefined
}
