import assert from 'node:assert/strict'
import { test } from 'node:test'
import pg from 'pg'
import { Inbox } from '../index.js'
import { quiet, until } from './broker.js'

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
  assert.equal(await inbox.once(pool, { messageId: 7, originMessageId: 3 }, () => {}), false, 'recorded by the id of the copy')
})
