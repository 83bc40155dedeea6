import assert from 'node:assert/strict'
import { test } from 'node:test'
import pg from 'pg'
import { LeatError, Nack } from '../index.js'
import { parse, stringify } from '../json.js'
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

const wide = {
  tenant: 1234567890123456789n,
  round: 1700000000000000000n, // a number would print the same digits
  edges: [Number.MAX_SAFE_INTEGER, 2n ** 53n, -(2n ** 53n)],
  nested: { payload: [-(2n ** 63n)] },
  text: '€ 1234567890123456789',
  fraction: 0.12345678901234566,
}

test('64-bit integers are exact wherever they arrive', async () => {
  const leat = quiet()
  const both = (message?: { payload?: unknown; headers?: unknown }) => [message?.payload, message?.headers]
  const path = { name: 'wide' }
  await leat.declare('wide', { kind: 'stream', policy: { versioned: true } })
  await leat.declare('wide-copies')
  const { messageId = 0 } = await leat.publish('wide', wide, { key: 'ann', headers: wide })
  assert.deepEqual(both((await leat.load('wide', 'ann')).messages[0]), [wide, wide])
  assert.deepEqual(both((await leat.call('get', '/v1/streams/{name}/messages', { path })).messages[0]), [wide, wide])
  assert.deepEqual(both(await leat.call('get', '/v1/messages/{id}', { path: { id: messageId } })), [wide, wide])
  for await (const { payload, headers } of leat.subscribe('wide', { from: 'earliest' })) {
    await leat.publish('wide-copies', payload, { headers })
    break
  }
  const stop = new AbortController()
  const refuse = () => {
    stop.abort()
    throw new Nack('refused', { action: 'deadLetter' })
  }
  await leat.consume('wide-copies', refuse, { signal: stop.signal })
  assert.deepEqual(both((await leat.deadLetters('wide-copies'))[0]), [wide, wide])

  const rounding = quiet(undefined, { bigints: false })
  const [rounded] = (await rounding.load<{ tenant: unknown }>('wide', 'ann')).messages
  assert.deepEqual([rounded?.payload.tenant, rounded?.headers.tenant], [Number(wide.tenant), Number(wide.tenant)])
})

test('64-bit integers are exact in links, schedules and transactions', async (t) => {
  const leat = quiet()
  const content = { payload: wide, headers: { tenant: wide.tenant } }
  await leat.declare('tenants', { kind: 'exchange', type: 'headers' })
  await leat.declare('tenant')
  const body = { source: 'tenants', target: 'tenant', match: { headers: content.headers } }
  assert.deepEqual((await leat.call('put', '/v1/links', { body })).match?.headers, content.headers)

  const path = { schedule: 'wide' }
  const yearly = { cron: '0 0 1 1 *', channel: 'tenants', ...content }
  const schedule = await leat.call('put', '/v1/schedules/{schedule}', { path, body: yearly })
  assert.deepEqual([schedule.payload, schedule.headers], [wide, content.headers])
  await leat.call('post', '/v1/schedules/{schedule}/run', { path })
  await leat.transact({ publish: [{ channel: 'tenants', messages: [content] }] })
  const db = new pg.Client({ connectionString: (await leat.call('get', '/v1/status', {})).databaseUrl })
  await db.connect()
  t.after(() => db.end())
  await leat.publishTx(db, 'tenants', wide, { headers: content.headers })
  await leat.publish('tenants', 'of another tenant', { headers: { tenant: wide.tenant + 1n } })

  const { messages } = await leat.call('get', '/v1/queues/{name}/messages', { path: { name: 'tenant' } })
  const routed = messages.map(({ payload, headers }) => [payload, Object(headers).tenant])
  assert.deepEqual(routed, Array(3).fill([wide, wide.tenant]))
})

test('a number with a fraction or an exponent stays a number', () => {
  const floats = '[1e21, 1e+300, 12345678901234567890.0, 12345678901234567890e0, 1e-12345678901234567890]'
  assert.deepEqual(parse(floats), JSON.parse(floats))
  assert.deepEqual(parse(stringify([1e20, 1e21])), [10n ** 20n, 1e21])
})

test("an application's toJSON of BigInt does not change a forwarded integer", (t) => {
  Object.defineProperty(BigInt.prototype, 'toJSON', { value: () => 'text', configurable: true })
  t.after(() => Reflect.deleteProperty(BigInt.prototype, 'toJSON'))
  assert.equal(stringify([parse('1234567890123456789'), 5n]), '[1234567890123456789,"text"]')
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
