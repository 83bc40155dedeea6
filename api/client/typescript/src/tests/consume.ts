import assert from 'node:assert/strict'
import { test } from 'node:test'
import { isDeepStrictEqual } from 'node:util'
import { type Delivery, Nack } from '../index.js'
import { broker, quiet, until } from './broker.js'

const sleep = (time: number) => new Promise((resolve) => setTimeout(resolve, time))

/** Returns how many messages a queue has in each state. */
async function counts(queue: string) {
  const { counts } = await quiet().call('get', '/v1/channels/{name}', { path: { name: queue } })
  return { ready: counts?.ready, inFlight: counts?.inFlight, dead: counts?.dead, delayed: counts?.delayed }
}

const none = { ready: 0, inFlight: 0, dead: 0, delayed: 0 }

test('a consumer for no keys is refused', async () => {
  await assert.rejects(async () => quiet().consume('any', () => {}, { keys: [] }), /keys must not be empty/)
})

test('a message comes as it was published', async () => {
  const leat = quiet(broker.url, { name: 'shop' })
  await leat.declare('a/b ü')
  const stop = new AbortController()
  const got: Delivery[] = []
  const bytes = Uint8Array.from({ length: 100_000 }, (_, n) => n % 256)
  await leat.publish('a/b ü', { order: 4711, text: 'für 😀' }, { key: 'ann', headers: { traceId: 'a1' } })
  await leat.publish('a/b ü', bytes, { contentType: 'image/png' })
  await leat.consume(
    'a/b ü',
    (message) => {
      got.push(message)
      if (got.length === 2) {
        stop.abort()
      }
    },
    { signal: stop.signal },
  )
  const [json, binary] = got
  assert.deepEqual(
    [json?.payload, json?.key, json?.headers, json?.attempt],
    [{ order: 4711, text: 'für 😀' }, 'ann', { traceId: 'a1' }, 1],
  )
  assert.deepEqual([binary?.payload, binary?.contentType], [bytes, 'image/png'])
  assert.deepEqual(await counts('a/b ü'), none, 'the last ack is confirmed when consume returns')
})

test('the handler decides what happens to a message', async () => {
  const leat = quiet()
  await leat.declare('decided', { policy: { retry: { baseDelay: '10ms' }, nonRetryable: ['RangeError'] } })
  const stop = new AbortController()
  const attempts: Record<string, number[]> = {}
  const fail: Record<string, (attempt: number) => Error | undefined> = {
    retry: (attempt) => (attempt === 1 ? new Error('not yet \ud83d') : undefined),
    later: (attempt) => (attempt === 1 ? new Nack('later', { delay: '50ms' }) : undefined),
    dead: () => new Nack('no such customer', { action: 'deadLetter', errorClass: 'customer' }),
    class: () => new RangeError('too many'),
    discard: () => new Nack('old', { action: 'discard' }),
    release: () => (attempts.release?.length === 1 ? new Nack('', { action: 'release' }) : undefined),
  }
  const consumed = leat.consume<string>(
    'decided',
    async ({ payload, attempt }) => {
      attempts[payload] = [...(attempts[payload] ?? []), attempt]
      const error = fail[payload]?.(attempt)
      if (error) {
        throw error
      }
    },
    { signal: stop.signal, concurrency: 3 },
  )
  await Promise.all(Object.keys(fail).map((what) => leat.publish('decided', what)))
  await until(
    async () =>
      Object.values(attempts).flat().length === 9 &&
      JSON.stringify(await counts('decided')) === JSON.stringify({ ...none, dead: 2 }),
  )
  stop.abort()
  await consumed
  assert.deepEqual(attempts, { retry: [1, 2], later: [1, 2], dead: [1], class: [1], discard: [1], release: [1, 1] })
  const { deadLetters } = await leat.call('get', '/v1/queues/{name}/dead-letters', { path: { name: 'decided' } })
  assert.deepEqual(
    deadLetters.map(({ payload, detail, errorClass }) => [payload, detail, errorClass]),
    [
      ['dead', 'no such customer', 'customer'],
      ['class', 'too many', 'RangeError'],
    ],
  )
})

test('a FIFO queue keeps the order of each key, and others go on', async () => {
  const leat = quiet()
  await leat.declare('ordered', { mode: 'fifo', policy: { retry: { baseDelay: '10ms' } } })
  await Promise.all(Array.from({ length: 60 }, (_, n) => leat.publish('ordered', n, { key: `k${n % 3}` })))
  const stop = new AbortController()
  const done: Record<string, number[]> = { k0: [], k1: [], k2: [] }
  let most = 0
  let running = 0
  const consumed = leat.consume<number>(
    'ordered',
    async ({ payload, key, attempt }) => {
      most = Math.max(most, ++running)
      await sleep(1)
      running--
      if (payload % 7 === 0 && attempt === 1) {
        throw new Nack('again', { delay: '0s' })
      }
      done[key]?.push(payload)
    },
    { signal: stop.signal, concurrency: 10 },
  )
  await until(() => Object.values(done).flat().length === 60)
  stop.abort()
  await consumed
  assert(most > 1)
  for (const [key, numbers] of Object.entries(done)) {
    assert.deepEqual(
      numbers,
      Array.from({ length: 20 }, (_, n) => 3 * n + Number(key[1])),
    )
  }
})

test('a slow handler keeps its lease, and may finish after the stop', async () => {
  const leat = quiet()
  await leat.declare('slow', { policy: { lease: '5s' } })
  await Promise.all([1, 2, 3].map((n) => leat.publish('slow', n)))
  const stop = new AbortController()
  let handled = 0
  await leat.consume(
    'slow',
    async (_, lost) => {
      await sleep(6000)
      stop.abort()
      await sleep(5500)
      assert(!lost.aborted)
      handled++
    },
    { signal: stop.signal },
  )
  assert.equal(handled, 1)
  // Closing the connection releases the other messages. Until the broker notices, it may send them once more.
  await until(async () => isDeepStrictEqual(await counts('slow'), { ...none, ready: 2 }))
})

test('a handler hears that another consumer may have its message', async () => {
  const leat = quiet()
  await leat.declare('taken')
  const { messageId } = await leat.publish('taken', 1)
  const stop = new AbortController()
  let lost = 0
  const consumed = leat.consume(
    'taken',
    async ({ attempt }, signal) => {
      if (attempt === 1 && lost === 0) {
        await broker.leat('release', 'taken', String(messageId))
        await until(() => signal.aborted)
        lost++
        throw signal.reason
      }
      stop.abort()
    },
    { signal: stop.signal, lease: '9s' },
  )
  await consumed
  assert.equal(lost, 1)
  assert.deepEqual(await counts('taken'), none)
})

test('consume ends with the reason if it cannot go on', async () => {
  const leat = quiet()
  await assert.rejects(
    leat.consume('nowhere', () => {}),
    { code: 'channel_not_found' },
  )
  await leat.declare('deleted')
  await leat.publish('deleted', 1)
  await assert.rejects(
    leat.consume('deleted', () => broker.leat('channel', 'delete', 'deleted', '--force')),
    { code: 'channel_not_found' },
  )
  await leat.consume('nowhere', () => {}, { signal: AbortSignal.abort() })
})
