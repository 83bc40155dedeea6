import assert from 'node:assert/strict'
import { type TestContext, test } from 'node:test'
import pg from 'pg'
import type { Database } from '../index.js'
import { quiet, until } from './broker.js'

/** Declares a stream with one message, and a point p that stops at the first failure. */
async function setup(t: TestContext, name: string) {
  const client = quiet()
  const path = { name, point: 'p' }
  await client.declare(name, { kind: 'stream' })
  await client.publish(name, 1)
  await client.call('put', '/v1/streams/{name}/points/{point}', { path, body: { from: 'earliest' } })
  await client.call('patch', '/v1/streams/{name}/points/{point}', { path, body: { maxAttempts: 1 } })
  const pool = new pg.Pool({ connectionString: (await client.call('get', '/v1/status', {})).databaseUrl, max: 1 })
  const stop = new AbortController()
  t.after(() => {
    stop.abort()
    return pool.end()
  })
  return { client, stop, options: { pool, table: 'public.leat_offsets', signal: stop.signal } }
}

const bounded = { timeout: 60_000 }

test('a wrong number of parameters is a failure of the message, and no outage', bounded, async (t) => {
  const { client, options } = await setup(t, 'parameters')
  const running = client.project('parameters', 'p', (tx) => tx.query('select $1::int, $2::int', [1]), options)
  await assert.rejects(running, { code: '08P01' })
})

test('a projector stops while it waits for a connection', bounded, async (t) => {
  const { client, stop, options } = await setup(t, 'exhausted')
  const taken = await options.pool.connect()
  const running = client.project('exhausted', 'p', () => assert.fail(), options)
  await until(() => options.pool.waitingCount)
  stop.abort()
  await running
  taken.release()
  await until(() => options.pool.idleCount)
})

test('a projector stops while its failure report gets no response', bounded, async (t) => {
  const { client, stop, options } = await setup(t, 'unreported')
  const send = fetch
  const silent: typeof fetch = (_, init) =>
    new Promise((_, reject) => {
      init?.signal?.addEventListener('abort', () => reject(init.signal?.reason))
      stop.abort()
    })
  t.mock.method(globalThis, 'fetch', (url: string, init: RequestInit) => (url.endsWith('/fail') ? silent : send)(url, init))
  const running = client.project('unreported', 'p', () => Promise.reject(new Error('no order 7')), options)
  await assert.rejects(running, /no order 7/)
})

test('a projector keeps the offset of a handler that has committed, if the next one fails', bounded, async (t) => {
  const { client, options } = await setup(t, 'committing')
  await client.publish('committing', 2)
  await options.pool.query('create table public.committed (n integer)')
  const apply = (tx: Database, { payload }: { payload: unknown }) =>
    payload === 2 ? Promise.reject(new Error('no order 7')) : tx.query('begin; insert into public.committed values (1); commit')
  await assert.rejects(client.project('committing', 'p', apply, options), /^Error: no order 7/)
  assert.equal((await options.pool.query('table public.committed')).rowCount, 1)
})

test('a projector waits for its database, and outlives a refused login once it has connected', bounded, async (t) => {
  const { client, stop, options } = await setup(t, 'rotated')
  const { pool } = options
  const connect = pool.connect.bind(pool)
  const states = ['3D000', '', '28P01', '28P01']
  t.mock.method(pool, 'connect', () => {
    const code = states.shift()
    return code ? Promise.reject(Object.assign(new Error('refused'), { severity: 'FATAL', code })) : connect()
  })
  await client.project('rotated', 'p', () => stop.abort(), options)
  assert.deepEqual(states, [])
})
