import assert from 'node:assert/strict'
import { createServer } from 'node:net'
import { test } from 'node:test'
import pg from 'pg'
import { Inbox } from '../index.js'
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
  const copy = { messageId: 7, originMessageId: 3, receipt: '9:7' }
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
