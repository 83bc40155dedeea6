// Once a reader's signal has aborted, no handler begins, and only what was handled is acked or committed.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import pg from 'pg'
import { quiet } from './broker.js'

const numbers = [...Array(10).keys()]
const bounded = { timeout: 60_000 }

/** Fills a channel with the numbers, and returns a handler that aborts the signal a number of microtasks after it has got 2. */
async function cutOff(name: string, kind: 'queue' | 'stream', microtasks = 0) {
  const leat = quiet()
  await leat.declare(name, { kind })
  await leat.transact({ publish: [{ channel: name, messages: numbers.map((payload) => ({ payload })) }] })
  const stop = new AbortController()
  const { signal } = stop
  const handled: unknown[] = []
  const late: unknown[] = []
  const abortAfter = (left: number) => (left === 0 ? stop.abort() : queueMicrotask(() => abortAfter(left - 1)))
  const handle = ({ payload }: { payload: unknown }) => {
    const list = signal.aborted ? late : handled
    list.push(payload)
    if (payload === 2) {
      abortAfter(microtasks)
    }
  }
  const next = async () => (await leat.call('get', '/v1/streams/{name}/points/{point}', { path: { name, point: 'p' } })).next
  return { leat, stop, handle, handled, late, next, options: { signal, point: 'p', from: 'earliest' } }
}

test('a consumer releases what it has not begun at the abort', bounded, async () => {
  for (let microtasks = 0; microtasks < 4; microtasks++) {
    const name = `cut.queue.${microtasks}`
    const { leat, stop, handle, handled, late } = await cutOff(name, 'queue', microtasks)
    await leat.consume(name, handle, { signal: stop.signal, concurrency: 8 })
    assert.deepEqual(late, [])

    const drained = new AbortController()
    const attempts = new Set<number>()
    const note = ({ payload, attempt }: { payload: unknown; attempt: number }) => {
      attempts.add(attempt)
      if (handled.push(payload) === numbers.length) {
        drained.abort()
      }
    }
    await leat.consume(name, note, { signal: drained.signal })
    assert.deepEqual([handled.toSorted(), [...attempts]], [numbers, [1]])
  }
})

test('a subscription commits only what it has begun before the abort', bounded, async () => {
  for (const reportFailures of [false, true]) {
    for (let microtasks = 0; microtasks < 16; microtasks += 2) {
      const name = `cut.stream.${reportFailures}.${microtasks}`
      const { leat, handle, handled, late, next, options } = await cutOff(name, 'stream', microtasks)
      await leat.subscribe(name, handle, { ...options, reportFailures })
      assert.deepEqual([late, await next()], [[], handled.length], name)
    }
  }
})

test('a loop does not get the message that was being decoded at the abort', bounded, async () => {
  const { leat, handle, next, options } = await cutOff('cut.loop', 'stream')
  const offsets: number[] = []
  for await (const { offset } of leat.subscribe('cut.loop', { ...options, decode: (payload) => handle({ payload }) })) {
    offsets.push(offset)
  }
  assert.deepEqual([offsets, await next()], [[0, 1], 2])
})

test('the retries of a failed batch end at the abort', bounded, async () => {
  const { leat, handle, late, next, options } = await cutOff('cut.retries', 'stream')
  const handleSingles = (batch: { payload: unknown }[]) => {
    assert.equal(batch.length, 1)
    batch.forEach(handle)
  }
  await leat.subscribeBatches('cut.retries', handleSingles, { ...options, reportFailures: true })
  assert.deepEqual([late, await next()], [[], 3])
})

test('a batch that fails after the abort is not retried', bounded, async (t) => {
  const { leat, stop, next, options } = await cutOff('cut.batch', 'stream')
  const fail = t.mock.fn(() => {
    stop.abort()
    throw new Error('no order 7')
  })
  await leat.subscribeBatches('cut.batch', fail, { ...options, reportFailures: true })
  assert.deepEqual([fail.mock.callCount(), await next()], [1, 0])
})

test('a projector commits its transaction early at the abort', bounded, async (t) => {
  const { leat, stop, handle, handled, late, next } = await cutOff('cut.projector', 'stream')
  const pool = new pg.Pool({ connectionString: (await leat.call('get', '/v1/status', {})).databaseUrl })
  t.after(() => pool.end())
  const options = { pool, table: 'public.leat_offsets' }
  await leat.project('cut.projector', 'p', (_, message) => handle(message), { ...options, signal: stop.signal })
  assert.deepEqual([late, await next()], [[], 3])

  const drained = new AbortController()
  const apply = (_: unknown, { payload }: { payload: unknown }) => {
    handled.push(payload)
    if (payload === 9) {
      drained.abort()
    }
  }
  await leat.project('cut.projector', 'p', apply, { ...options, signal: drained.signal })
  assert.deepEqual(handled, numbers)
})
