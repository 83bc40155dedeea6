import assert from 'node:assert/strict'
import { test } from 'node:test'
import { quiet } from './broker.js'

test('a starting reader outlasts an outage of the issuer, but not a missing secret', async (t) => {
  await quiet().declare('late-token', { kind: 'stream' })
  await quiet().publish('late-token', 1)
  t.mock.timers.enable({ apis: ['Date'], now: Date.now() })
  const readAfter = async (failure: Error) => {
    let calls = 0
    const token = async () => {
      t.mock.timers.tick(6000)
      return calls++ < 2 ? Promise.reject(failure) : 'late'
    }
    for await (const { payload } of quiet(undefined, { token }).subscribe('late-token', { from: 'earliest' })) {
      return payload
    }
  }
  assert.equal(await readAfter(new Error('the issuer responded with 503')), 1)
  assert.equal(await readAfter(new TypeError('fetch failed', { cause: { code: 'ENOENT', syscall: 'connect' } })), 1)
  await assert.rejects(readAfter(new Error('no secret', { cause: { code: 'ENOENT', syscall: 'open' } })), /no secret/)
})
