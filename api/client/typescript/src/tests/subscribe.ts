import assert from 'node:assert/strict'
import { test } from 'node:test'
import { broker, quiet, until } from './broker.js'

const numbers = (from: number, to: number) => Array.from({ length: to - from }, (_, n) => from + n)

async function next(stream: string, point: string): Promise<number> {
  return (await quiet().call('get', '/v1/streams/{name}/points/{point}', { path: { name: stream, point } })).next
}

test('a point names the client that reads it', async () => {
  const leat = quiet(broker.url, { name: 'board@web-7' })
  await leat.declare('read-by-name', { kind: 'stream' })
  await leat.publish('read-by-name', 1)
  for await (const _ of leat.subscribe('read-by-name', { point: 'board', from: 'earliest' })) {
    const path = { name: 'read-by-name', point: 'board' }
    const { members } = await leat.call('get', '/v1/streams/{name}/points/{point}', { path })
    assert.deepEqual(
      members.map(({ client }) => client),
      ['board@web-7'],
    )
    break
  }
})

test('a point keeps the place', async () => {
  const leat = quiet()
  await leat.declare('prices', { kind: 'stream' })
  const published = await Promise.all(numbers(0, 3000).map((n) => leat.publish('prices', n)))
  assert.deepEqual(
    published.map(({ offset }) => offset),
    numbers(0, 3000),
  )
  const options = { point: 'board', from: 'earliest' }
  const got: number[] = []
  for await (const { payload } of leat.subscribe<number>('prices', options)) {
    if (payload === 1500) {
      break // leaving the loop does not count the current message as handled
    }
    got.push(payload)
  }
  assert.equal(await next('prices', 'board'), 1500)
  const stop = new AbortController()
  for await (const { payload, epoch, offset } of leat.subscribe<number>('prices', { ...options, signal: stop.signal })) {
    got.push(payload)
    assert(epoch > 0 && offset === payload)
    if (payload === 1999) {
      stop.abort()
    }
  }
  assert.equal(await next('prices', 'board'), 2000)
  const boom = new Error('boom')
  const failing = leat.subscribe<number>(
    'prices',
    async ({ payload }) => {
      if (payload === 2500) {
        throw boom
      }
      got.push(payload)
    },
    options,
  )
  await assert.rejects(failing, boom)
  assert.equal(await next('prices', 'board'), 2500)
  assert.deepEqual(got, numbers(0, 2500))
})

test('without a point, it reads on, and makes room for more messages', async () => {
  const leat = quiet()
  const got: number[] = []
  for await (const { payload } of leat.subscribe<number>('prices', { from: 100 })) {
    got.push(payload)
    if (payload === 2999) {
      break
    }
  }
  assert.deepEqual(got, numbers(100, 3000))
})

test('a pattern chooses messages, and the point passes the others', async () => {
  const leat = quiet()
  await leat.declare('rates', { kind: 'stream' })
  await Promise.all(numbers(0, 100).map((n) => leat.publish('rates', n, { key: n % 10 === 3 ? 'fx.EURUSD' : 'other' })))
  const stop = new AbortController()
  const got: number[] = []
  const reading = leat.subscribe<number>('rates', ({ payload }) => got.push(payload), {
    point: 'fx',
    from: 'earliest',
    key: 'fx.*',
    signal: stop.signal,
  })
  await until(async () => got.length === 10 && (await next('rates', 'fx')) === 100)
  stop.abort()
  await reading
  assert.deepEqual(
    got,
    numbers(0, 10).map((n) => 10 * n + 3),
  )
})

test('an operator can move a point under its reader', async () => {
  const leat = quiet()
  const stop = new AbortController()
  const got: number[] = []
  const reading = leat.subscribe<number>(
    'rates',
    async ({ payload }) => {
      got.push(payload)
      if (payload === 50 && got.length < 60) {
        await broker.leat('point', 'reset', 'rates', 'moved', '--from', '10')
      }
    },
    { point: 'moved', from: 'earliest', signal: stop.signal },
  )
  await until(async () => got.at(-1) === 99 && (await next('rates', 'moved')) === 100)
  stop.abort()
  await reading
  const again = got.indexOf(10, 11)
  assert.deepEqual(got.slice(again), numbers(10, 100))
  assert.deepEqual(got.slice(0, again), numbers(0, again))
})

test('members of a group share a stream', async () => {
  const leat = quiet()
  await leat.declare('shared', { kind: 'stream' })
  const stops = [new AbortController(), new AbortController()]
  const got: number[][] = [[], []]
  const members = stops.map(({ signal }, i) =>
    leat.subscribe<number>('shared', ({ payload }) => got[i]?.push(payload), {
      point: 'group',
      partitions: 8,
      from: 'earliest',
      signal,
    }),
  )
  const publish = (from: number, to: number) =>
    Promise.all(numbers(from, to).map((n) => leat.publish('shared', n, { key: `k${n % 50}` })))
  const point = { path: { name: 'shared', point: 'group' } }
  await until(async () => {
    const { partitions = [] } = await leat
      .call('get', '/v1/streams/{name}/points/{point}', point)
      .catch(() => ({ partitions: [] }))
    return new Set(partitions.map(({ member }) => member ?? '')).size === 2 && partitions.every(({ member }) => member)
  })
  await publish(0, 500)
  await until(() => got.flat().length === 500)
  assert(got.every(({ length }) => length > 0))
  stops[0]?.abort()
  await members[0]
  await publish(500, 1000)
  await until(() => got.flat().length >= 1000)
  stops[1]?.abort()
  await members[1]
  assert.deepEqual(
    got.flat().toSorted((a, b) => a - b),
    numbers(0, 1000),
  )
})

test('subscribe ends with the reason if it cannot go on', async () => {
  const leat = quiet()
  await assert.rejects(
    leat.subscribe('nowhere', () => {}),
    { code: 'channel_not_found' },
  )
  await assert.rejects(
    leat.subscribe('prices', () => {}, { from: 5000 }),
    { code: 'offset_ahead' },
  )
  const stop = new AbortController()
  const path = { name: 'prices', point: 'one' }
  await leat.call('put', '/v1/streams/{name}/points/{point}', { path, body: { from: '2999' } }) // not single-active
  const first = leat.subscribe('prices', () => {}, { point: 'one' })
  const taken = assert.rejects(first, { code: 'point_taken', message: /singleActive/ })
  await until(async () => (await next('prices', 'one')) === 3000)
  const second = leat.subscribe('prices', () => {}, { point: 'one', signal: stop.signal })
  await taken
  stop.abort()
  await second
})

test('waiting for a flow covers the points of its streams', async () => {
  const leat = quiet()
  await leat.declare('awaited', { kind: 'stream' })
  const path = { name: 'awaited', point: 'totals' }
  await leat.call('put', '/v1/streams/{name}/points/{point}', { path, body: {} })
  const order = await leat.publish('awaited', 1)
  await assert.rejects(leat.waitForFlow(order, { timeout: 10 }), { code: 'timeout', message: /waits for point totals/ })
  assert.equal((await leat.waitForFlow(order, { ignorePoints: true })).outcome, 'finished')
  const stop = new AbortController()
  const reading = leat.subscribe('awaited', () => {}, { point: 'totals', signal: stop.signal })
  assert.equal((await leat.waitForFlow(order)).messages.length, 1)
  stop.abort()
  await reading
  const poison = await leat.publish('awaited', 2)
  await leat.call('patch', '/v1/streams/{name}/points/{point}', { path, body: { maxAttempts: 1 } })
  await leat.call('post', '/v1/streams/{name}/points/{point}/fail', { path, body: { offset: 1, reason: 'not a number' } })
  await assert.rejects(leat.waitForFlow(poison), { code: 'flow_failed', message: /has failed.*not a number/ })
  await leat.call('post', '/v1/streams/{name}/points/{point}/skip', { path, body: { offset: 1 } })
  const skipped = await leat.waitForPoint('awaited', 'totals', 1).catch((error) => error)
  assert.deepEqual([skipped.code, skipped.point.outcome], ['not_processed', 'skipped'])
  const large = (await leat.publish('awaited', 3)).messageId ?? 0
  const messages = Array.from({ length: 10_000 }, () => ({ payload: 1, causedBy: [large] }))
  await leat.call('post', '/v1/channels/{name}/messages', { path: { name: 'awaited' }, body: { messages } })
  await assert.rejects(leat.waitForFlow(large, { ignorePoints: true }), {
    code: 'flow_failed',
    message: /is not known to be finished. The flow is too large to judge/,
  })
})

test('the time that a token takes does not count', async (t) => {
  await quiet().declare('slow-token', { kind: 'stream' })
  await quiet().publish('slow-token', 1)
  t.mock.timers.enable({ apis: ['Date'], now: Date.now() })
  let calls = 0
  const token = async () => {
    t.mock.timers.tick(6000)
    return calls++ === 0 ? Promise.reject(new Error('the identity provider is slow')) : 'slow'
  }
  for await (const { payload } of quiet(undefined, { token }).subscribe('slow-token', { from: 'earliest' })) {
    assert.equal(payload, 1)
    break
  }
  assert.equal(calls, 2)
})

test('a failed batch is retried whole, even if its handler has emptied the array', async () => {
  const leat = quiet()
  await leat.declare('emptied', { kind: 'stream' })
  await Promise.all(numbers(0, 5).map((n) => leat.publish('emptied', n)))
  const stop = new AbortController()
  const handled: number[] = []
  const reading = leat.subscribeBatches(
    'emptied',
    (messages) => {
      const offsets = messages.splice(0).map(({ offset }) => offset)
      assert.equal(offsets.length, 1, 'this handler fails every batch')
      handled.push(...offsets)
    },
    { from: 'earliest', point: 'p', reportFailures: true, signal: stop.signal },
  )
  await until(async () => handled.length > 0 && (await next('emptied', 'p')) === 5)
  stop.abort()
  await reading
  assert.deepEqual(handled, numbers(0, 5))
})
