// Waits for a host that may have vanished.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { Inbox } from '../index.js'
import { quiet } from './broker.js'

test('a large publish times out only while fetch takes nothing of it', async (t) => {
  const leat = quiet()
  await leat.declare('uploads')
  const large = 'é'.repeat(200_000)
  await leat.publish('uploads', large)
  const page = await leat.call('get', '/v1/queues/{name}/messages', { path: { name: 'uploads' } })
  assert.equal(page.messages.length, 1)

  t.mock.timers.enable({ apis: ['setTimeout'] })
  let pieces = 0
  t.mock.method(globalThis, 'fetch', async (_: unknown, { body, signal }: { body: Blob; signal: AbortSignal }) => {
    for (const reader = body.stream().getReader(); pieces < 5; pieces++) {
      await reader.read()
      await setImmediate()
      t.mock.timers.tick(44_000)
      signal.throwIfAborted()
    }
    t.mock.timers.tick(1000)
    throw signal.reason
  })
  await assert.rejects(leat.publish('uploads', large, { dedupId: '' }), { uncertain: true, message: /no progress/ })
  assert.equal(pieces, 5)
})

test("each of the client's own statements warns after a minute, and goes on", async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] })
  const warnings = t.mock.method(console, 'warn', () => {})
  const count = () => warnings.mock.calls.filter((call) => /has waited for the database/.test(call.arguments[0])).length
  for (const delay of [59_000, 600_000]) {
    let statements = 0
    const query = async () => {
      await setImmediate()
      statements++
      t.mock.timers.tick(delay)
      return { command: '', rowCount: 1, rows: [{ id: '1', prefix: '', new0: 'true' }] }
    }
    assert.equal(await new Inbox('billing').once({ query }, 'order', () => t.mock.timers.tick(600_000)), true)
    t.mock.timers.tick(600_000)
    assert.equal(count(), delay < 60_000 ? 0 : statements)
  }
})
