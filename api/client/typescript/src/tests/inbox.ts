import assert from 'node:assert/strict'
import { createServer } from 'node:net'
import { test } from 'node:test'
import pg from 'pg'
import { type Database, Inbox } from '../index.js'
import { broker, listen, quiet, until } from './broker.js'

test('an inbox outlasts a connection that breaks in an effect or in the pool', async (t) => {
  const { databaseUrl: connectionString } = await quiet().call('get', '/v1/status', {})
  const admin = new pg.Pool({ connectionString })
  const pool = new pg.Pool({ connectionString, application_name: 'inbox' })
  t.after(() => Promise.all([admin.end(), pool.end()]))
  const kill = () => admin.query(`select pg_terminate_backend(pid, 10000) from pg_stat_activity where application_name = 'inbox'`)
  const inbox = new Inbox('billing', 'public.broken_inbox')
  await inbox.create(pool)
  await assert.rejects(inbox.once(pool, '7', kill))
  assert.equal(await inbox.once(pool, '7', () => {}), true)
  await kill()
  await until(() => pool.totalCount === 0)
  await admin.query(`insert into public.broken_inbox values ('billing', '8')`) // as an older release recorded it
  const copy = { messageId: 8, originMessageId: 3, receipt: '9:8' }
  assert.equal(await inbox.once(pool, copy, () => {}), false, 'recorded by the id of the copy')
})

test('an inbox outlasts a connection that breaks while the pool hands it out', async (t) => {
  const frame = (type: string, body: string) => `${type}\0\0\0${String.fromCharCode(body.length + 4)}${body}`
  // One packet completes the login and ends the session, so the error precedes the resolution of pool.connect.
  const packet = frame('R', '\0\0\0\0') + frame('Z', 'I') + frame('E', 'SFATAL\0C57P01\0Mterminated\0\0')
  const server = createServer((socket) => socket.on('error', () => {}).once('data', () => socket.end(packet)))
  const pool = new pg.Pool({ host: '127.0.0.1', port: await listen(server), user: 'app', ssl: false })
  t.after(() => Promise.all([pool.end(), server.close()]))
  const processing = new Inbox('billing').once(pool, '7', () => {})
  await assert.rejects(processing, /not queryable/)
})

test('an inbox processes a message once in each channel', async (t) => {
  const client = quiet()
  const pool = new pg.Pool({ connectionString: (await client.call('get', '/v1/status', {})).databaseUrl })
  t.after(() => pool.end())
  const inbox = new Inbox('shop', 'public.shared_inbox')
  await inbox.create(pool)
  await client.declare('sold', { kind: 'stream' })
  await client.publish('sold', 1)
  for (const [n, kind] of (['queue', 'queue', 'stream', 'stream'] as const).entries()) {
    const name = `sold-${n}`
    await client.declare(name, { kind })
    await broker.leat('republish', 'start', 'sold', name)
    await broker.leat('republish', 'start', name, name)
    const stop = new AbortController()
    const processed: boolean[] = []
    const handle = async (message: { messageId: number }) => {
      if (processed.push(await inbox.once(pool, message, () => {})) === 2) {
        stop.abort()
      }
    }
    const options = { signal: stop.signal, ...(kind === 'stream' && { from: 'earliest' }) }
    await (kind === 'queue' ? client.consume(name, handle, options) : client.subscribe(name, handle, options))
    assert.deepEqual(processed, [true, false], name)
  }
})

test('an inbox checks its arguments, and takes turns on a shared client', async (t) => {
  const client = quiet()
  const database = new pg.Client((await client.call('get', '/v1/status', {})).databaseUrl)
  await database.connect()
  t.after(() => database.end())
  const inbox = new Inbox('orders', 'public.checked_inbox')
  await inbox.create(database)
  for (const key of [4711, undefined, null, '', { id: 1 }] as never[]) {
    await assert.rejects(inbox.once(database, key, assert.fail as never), TypeError)
    await assert.rejects(inbox.once(database, { messageId: 1 }, assert.fail as never, { key }), TypeError)
  }
  await assert.rejects(inbox.once(database, '1', undefined as never), TypeError)
  await assert.rejects(inbox.prune(database, 7 as never), TypeError)

  const outcomes = await Promise.all([
    inbox.once(database, 'a', () => Promise.reject(new Error('no order 7'))).catch(() => 'failed'),
    inbox.once(database, 'b', () => {}),
    inbox.once(database, 'a', () => {}),
  ])
  assert.deepEqual(outcomes, ['failed', true, true])
  await inbox.once(database, { messageId: 17 }, () => {})
  await database.query(`update public.checked_inbox set at = at - interval '2 days' where message like '%17'`)
  assert.equal(await inbox.once(database, '17', () => {}), true)
  assert.equal(await inbox.prune(database, '1 day'), 0, 'the key 17 is younger than message 17')
  assert.equal(await inbox.once(database, '17', () => {}), false)
  assert.equal(await inbox.prune(database, '0 seconds'), 3, 'it does not count the tag of 17')
  assert.equal((await database.query('table public.checked_inbox')).rowCount, 0)

  const inStream = { messageId: 18, stream: 'orders' }
  const inQueue = { messageId: 18, receipt: '19:18' }
  await inbox.once(database, inStream, () => {})
  await database.query(`update public.checked_inbox set at = at - interval '2 days'`)
  assert.equal(await inbox.once(database, inQueue, () => {}), true)
  await inbox.prune(database, '1 day')
  assert.equal(await inbox.once(database, inQueue, () => {}), false, 'a later message shares the row')

  await client.declare('polled')
  await client.publish('polled', 1)
  const { deliveries } = await client.call('post', '/v1/queues/{name}/poll', { path: { name: 'polled' }, body: {} })
  assert.equal((deliveries[0] as { log?: string }).log, (await client.call('get', '/v1/log/identity', {})).id)
})

test('a call inside an effect on the same client joins its transaction', async (t) => {
  const database = new pg.Client((await quiet().call('get', '/v1/status', {})).databaseUrl)
  await database.connect()
  t.after(() => database.end())
  const inbox = new Inbox('orders', 'public.nested_inbox')
  await inbox.create(database)
  const nest = (then: () => void) => inbox.once(database, 'outer', () => inbox.once(database, 'inner', () => {}).then(then))
  await assert.rejects(nest(assert.fail))
  assert.equal((await database.query('select from public.nested_inbox')).rowCount, 0, 'both are rolled back')
  assert.equal(await nest(() => {}), true)
  assert.equal(await inbox.once(database, 'inner', () => {}), false)
})

test('an inbox adds no conflicts in a serializable database', async (t) => {
  const { databaseUrl: connectionString } = await quiet().call('get', '/v1/status', {})
  const pool = new pg.Pool({ connectionString, options: '-c default_transaction_isolation=serializable' })
  t.after(() => pool.end())
  const inbox = new Inbox('orders', 'public.serializable_inbox')
  await inbox.create(pool)
  const level = (tx: Database) => tx.query('show transaction_isolation')
  await inbox.once(pool, { messageId: 9, log: 'aa' } as never, async (tx) => {
    assert.deepEqual((await level(tx)).rows, [{ transaction_isolation: 'serializable' }])
  })
  const messages = [1, 2, 3, 4, 5, 6].map((messageId) => ({ messageId, log: 'aa' }))
  let entered = 0
  const overlap = () => {
    entered++
    return until(() => entered >= messages.length)
  }
  const all = (effect: () => unknown) => Promise.all(messages.map((message) => inbox.once(pool, message, effect)))
  assert.deepEqual(await all(overlap), Array(6).fill(true))
  assert.deepEqual(await all(assert.fail), Array(6).fill(false))
  const others = [{ messageId: 1, log: 'bb' }, '1']
  for (const expected of [true, false]) {
    for (const other of others) {
      assert.equal(await inbox.once(pool, other, () => {}), expected, 'another log, and a business key')
    }
  }
})

test('an inbox with one statement takes four round trips', async (t) => {
  const database = new pg.Client((await quiet().call('get', '/v1/status', {})).databaseUrl)
  await database.connect()
  t.after(() => database.end())
  const inbox = new Inbox('orders', 'public.counted_inbox')
  await assert.rejects(
    inbox.once(database, 'key', () => {}),
    /call its method create/,
  )
  await inbox.create(database)
  const delivery = (messageId: number) => ({ messageId, log: 'aa', stream: 'orders' })
  await inbox.once(database, delivery(1), () => {})
  const query = t.mock.method(database, 'query')
  await inbox.once(database, delivery(2), (tx) => tx.query('select'))
  assert.equal(query.mock.callCount(), 4)
})

test('an inbox takes what worked with 1.4.0', async (t) => {
  const database = new pg.Client((await quiet().call('get', '/v1/status', {})).databaseUrl)
  await database.connect()
  t.after(() => database.end())
  const inbox = new Inbox(7 as never, 'public.lenient_inbox')
  await inbox.create(database)
  const foreign = { messageId: 'c0ffee' as never }
  let kept: Database | undefined
  const keep = (tx: Database) => {
    kept = tx
  }
  assert.deepEqual([await inbox.once(database, foreign, keep), await inbox.once(database, foreign, keep)], [true, false])
  assert.equal((await kept?.query('select'))?.rowCount, 1, "the application's own connection stays usable")

  class Wrapper {
    readonly #inner: Database = database
    query = (text: string, values?: unknown[]) => this.#inner.query(text, values)
    ping() {
      return this.#inner.query('select')
    }
  }
  assert.equal(await inbox.once(new Wrapper(), 'wrapped', (tx) => (tx as Wrapper).ping()), true)
})
