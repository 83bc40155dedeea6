import assert from 'node:assert/strict'
import { test } from 'node:test'
import { LeatError } from '../index.js'
import { broker, freePort, quiet } from './broker.js'

test('publishes of the same moment share a request, and each gets its own response', async (t) => {
  const leat = quiet()
  await leat.declare('gathered')
  const requests = t.mock.method(globalThis, 'fetch')
  const responses = await Promise.allSettled(
    Array.from({ length: 3000 }, (_, n) => leat.publish('gathered', { n }, n === 1234 ? { priority: 10 } : {})),
  )
  assert(requests.mock.callCount() < 10, `${requests.mock.callCount()} requests`)
  const [refused] = responses.splice(1234, 1)
  assert(refused?.status === 'rejected' && refused.reason instanceof LeatError)
  assert.equal(refused.reason.code, 'invalid_field')
  assert.equal(refused.reason.field, 'priority')
  const ids = responses.map((response) => (response.status === 'fulfilled' ? (response.value.messageId ?? 0) : 0))
  assert.deepEqual(
    ids,
    ids.toSorted((a, b) => a - b),
    'the order is that of the calls',
  )
  assert.equal(new Set(ids).size, 2999)
})

test('a dedupId names a message', async () => {
  const leat = quiet()
  await leat.declare('named')
  const first = await leat.publish('named', 1, { dedupId: 'one' })
  const again = await leat.publish('named', 1, { dedupId: 'one' })
  assert.deepEqual([again.messageId, again.duplicate], [first.messageId, true])
  await assert.rejects(leat.publish('named', 2, { dedupId: 'one' }), { code: 'dedup_conflict', field: 'dedupId' })
})

test('routingKey, as the HTTP API calls the key, is not lost', async () => {
  const leat = quiet()
  await leat.declare('spelled')
  await leat.publish('spelled', 1, { routingKey: 'ann' } as object)
  const page = await leat.call('get', '/v1/queues/{name}/messages', { path: { name: 'spelled' } })
  assert.equal(page.messages[0]?.routingKey, 'ann')
})

test('errors say what is wrong', async () => {
  const leat = quiet()
  await assert.rejects(leat.publish('nowhere', 1), {
    name: 'LeatError',
    code: 'channel_not_found',
    status: 404,
    retryable: false,
  })
  await assert.rejects(leat.publish('named', undefined), { code: 'invalid_field' })
  const body = { messages: [{ payload: 1 }, { payload: 1, routingKey: 'x'.repeat(300) }] }
  await assert.rejects(leat.call('post', '/v1/channels/{name}/messages', { path: { name: 'named' }, body }), {
    code: 'key_too_long',
    field: 'routingKey',
    index: 1,
  })
  const nobody = quiet(`http://localhost:${await freePort()}`)
  await assert.rejects(nobody.call('get', '/v1/status', {}), { code: 'unreachable', retryable: true, uncertain: false })
  assert.throws(() => quiet('127.0.0.1:8080'), TypeError)
  assert.throws(
    () => quiet(broker.url.replace('//', '//ann:secret@')),
    (error: Error) => !error.message.includes('secret'),
  )
})

test('with bigints, a 64-bit header is exact', async () => {
  const leat = quiet(undefined, { bigints: true })
  const headers = { tenant: 1234567890123456789n, nested: { payload: [-(2n ** 63n)] }, text: '1234567890123456789', small: 7 }
  await leat.declare('wide-headers', { kind: 'stream', policy: { versioned: true } })
  await leat.publish('wide-headers', 1, { key: 'ann', headers })
  assert.deepEqual((await leat.load('wide-headers', 'ann')).messages[0]?.headers, headers)
  for await (const message of leat.subscribe('wide-headers', { from: 'earliest' })) {
    assert.deepEqual(message.headers, headers)
    break
  }
  assert.equal(typeof (await quiet().load('wide-headers', 'ann')).messages[0]?.headers.tenant, 'number')
})

test('warnings of the broker are logged', async () => {
  const warnings: string[] = []
  const leat = quiet(broker.url, { warn: (text) => warnings.push(text) })
  await leat.declare('warned', { mode: 'fifo' })
  await leat.replace('warned', 1, { key: 'ann' })
  await fetch(`${broker.url}/v1/queues/warned/poll`, { method: 'POST' })
  assert.equal(await leat.cancel('warned', 'ann'), 0)
  await leat.replace('warned', 2, { key: 'ann' })
  assert.deepEqual(
    warnings.map((text) => text.match(/\d+ message was in flight/)?.[0]),
    ['1 message was in flight'],
  )
})

test('a call sends what it was given, although the caller changes that before the promise settles', async (t) => {
  const leat = quiet()
  const sent: string[] = []
  t.mock.method(globalThis, 'fetch', async (_: unknown, { method, body }: RequestInit) => {
    sent.push(String(body))
    return new Response('{}', { status: method === 'PUT' ? 200 : 404 })
  })
  const query = async (_: string, values: unknown[] = []) => {
    sent.push(atob(String(values[1])), JSON.stringify(values))
    throw new Error('404')
  }
  const calls: Record<string, (payload: unknown, options: object) => Promise<unknown>> = {
    publish: (payload, options) => leat.publish('q', payload, options),
    replace: (payload, options) => leat.replace('q', payload, { ...options, key: 'k' }),
    request: (payload, options) => leat.request('q', payload, options),
    append: (payload, options) => leat.append('s', 'k', [payload], { ...options, expectedVersion: 0 }),
    publishTx: (payload, options) => leat.publishTx({ query }, 'q', payload, options),
  }
  for (const [name, call] of Object.entries(calls)) {
    for (const blob of [false, true]) {
      const order = { state: 'as given' }
      const causedBy = [1]
      const called = call(blob ? new Blob(['bytes']) : order, { headers: { order }, causedBy })
      order.state = 'changed later'
      causedBy[0] = 2
      await assert.rejects(called, /404/)
      const text = sent.splice(0).join()
      assert.match(text, /as given/, name)
      assert.doesNotMatch(text, /changed later|\[2]/, name)
    }
  }
})
