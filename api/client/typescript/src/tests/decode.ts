import assert from 'node:assert/strict'
import { test } from 'node:test'
import { z } from 'zod'
import { BatchError, type ConsumeOptions, EntityCache, EventData, Nack, PayloadError, Snooze } from '../index.js'
import { broker, quiet, until } from './broker.js'

const Order = z.object({ items: z.array(z.object({ price: z.string().transform(Number) })) })
const order = (price: unknown) => ({ items: [{ price }] })

test('a schema types and converts payloads, and the others become dead letters at once', async () => {
  const leat = quiet()
  await leat.declare('typed')
  await Promise.all([order(1), new Uint8Array([255]), order('30')].map((payload) => leat.publish('typed', payload)))
  const stop = new AbortController()
  const got: [number | undefined, string][] = []
  await leat.consume(
    'typed',
    ({ payload, raw }) => {
      got.push([payload.items[0]?.price, new TextDecoder().decode(raw)])
      // @ts-expect-error: the type is that of the schema
      payload.total
      stop.abort()
    },
    { signal: stop.signal, decode: Order },
  )
  assert.deepEqual(got, [[30, '{"items":[{"price":"30"}]}']])
  const letters = await leat.deadLetters('typed')
  assert.deepEqual(
    letters.map(({ reason, errorClass }) => [reason, errorClass]),
    Array(2).fill(['rejected', 'PayloadError']),
  )
  assert.match(letters[0]?.detail ?? '', /^decode payload: items\.0\.price: .*expected string/)

  const untyped: ConsumeOptions = { signal: stop.signal }
  await leat.consume<number>('typed', () => {}, untyped) // options without a decoder fit any payload
  for (const wrong of [{}, null, class Invoice {}]) {
    await assert.rejects(leat.consume('typed', assert.ifError, { decode: wrong as never }), /Standard Schema/)
  }
})

test('a batch goes on without a refused message, and without those behind it in its key', async () => {
  const leat = quiet()
  await leat.declare('typed.fifo', { mode: 'fifo' })
  const given = { ann: ['x', '1'], bob: ['2'], cy: ['3'] }
  await Promise.all(Object.entries(given).flatMap(([key, all]) => all.map((text) => leat.publish('typed.fifo', text, { key }))))
  const stop = new AbortController()
  const got: bigint[] = []
  let snoozed = false
  const decode = async (payload: unknown) => {
    if (payload === '2' && !snoozed) {
      snoozed = true
      throw new Snooze('0s') // says nothing against the payload
    }
    return BigInt(String(payload))
  }
  const consumed = leat.consumeBatches(
    'typed.fifo',
    (batch) => {
      got.push(...batch.map(({ payload }) => payload))
      throw new BatchError(batch.map(({ key }) => (key === 'cy' ? new Nack('no', { action: 'deadLetter' }) : undefined)))
    },
    { signal: stop.signal, decode },
  )
  await until(async () => got.length === 2 && (await leat.deadLetters('typed.fifo')).length === 3)
  stop.abort()
  await consumed
  assert.deepEqual(got.toSorted(), [2n, 3n])
  assert.deepEqual(
    (await leat.deadLetters('typed.fifo')).map(({ payload, reason }) => [payload, reason]),
    [
      ['x', 'rejected'],
      ['1', 'circuit_open'],
      ['3', 'rejected'],
    ],
  )
})

test('in a stream, a refused payload is a failure of the handler, and an erased one is skipped', async () => {
  const leat = quiet()
  await leat.declare('typed.stream', { kind: 'stream' })
  await leat.publish('typed.stream', order('9'), { key: 'gone' })
  await Promise.all(['1', 2, '3'].map((price) => leat.publish('typed.stream', order(price))))
  await broker.leat('erase', '--channel', 'typed.stream', '--key', 'gone', '--reason', 'asked', '--yes')
  const options = { from: 'earliest', point: 'typed', decode: Order }
  const got: (number | undefined)[] = []
  await assert.rejects(async () => {
    for await (const { payload } of leat.subscribe('typed.stream', options)) {
      got.push(payload.items[0]?.price)
    }
  }, PayloadError)

  await leat.declare('typed.parked')
  const path = { name: 'typed.stream', point: 'typed' }
  await leat.call('patch', '/v1/streams/{name}/points/{point}', { path, body: { maxAttempts: 2, parkIn: 'typed.parked' } })
  const stop = new AbortController()
  await leat.subscribe(
    'typed.stream',
    ({ payload }) => {
      if (got.push(payload.items[0]?.price) === 2) {
        throw new Error('the retry must not decode the decoded payload')
      }
      stop.abort()
    },
    { ...options, signal: stop.signal, reportFailures: true },
  )
  assert.deepEqual(got, [1, 3, 3])
  assert.equal((await leat.call('get', '/v1/channels/{name}', { path: { name: 'typed.parked' } })).counts?.ready, 1)
})

test('update stores no event that its decoder refuses', async () => {
  const leat = quiet()
  const name = 'typed.accounts'
  await leat.declare(name, { kind: 'stream', policy: { versioned: true } })
  const decode = z.union([z.int(), z.instanceof(Uint8Array).transform((bytes) => Number(new TextDecoder().decode(bytes)))])
  const cache = new EntityCache<number, number>({ initial: 0, fold: (sum, { payload }) => sum + payload })
  await leat.update(name, 'ann', () => [1, new EventData(2, { contentType: 'text/plain' })], { decode, cache })
  const refused = { name: 'PayloadError', message: /not stored: decode payload/ }
  const wrong = () => [1, 0.5]
  await assert.rejects(leat.update(name, 'ann', wrong, { decode }), refused)
  await assert.rejects(leat.update(name, 'ann', wrong, { decode, cache }), refused)
  await leat.append(name, 'ann', [4], { expectedVersion: 2 })
  await leat.update(name, 'ann', ({ state }) => [state === 7 ? 8 : 0.5], { decode, cache }) // the cached state is outdated
  const stored = (await leat.load(name, 'ann', { decode })).messages.map(({ payload }) => payload)
  assert.deepEqual(stored, [1, 2, 4, 8])

  // The decoder gets what a load would return, which is bytes for this content type.
  const text = () => [new EventData(2, { contentType: 'text/plain' })]
  await assert.rejects(leat.update(name, 'bob', text, { decode: z.int() }), refused)
})

test('a stored event that does not decode is named by its key and version', async () => {
  const leat = quiet()
  const name = 'typed.old'
  const fold = { initial: 0, fold: (count: number) => count + 1 }
  const snapshots = { ...fold, stream: 'typed.old.snapshots' }
  for (const stream of [name, snapshots.stream]) {
    await leat.declare(stream, { kind: 'stream', policy: { versioned: true } })
  }
  await leat.append(name, 'ann', [1, 2, 'three', 4], { expectedVersion: 0 })
  const cause = new RangeError('no number')
  const decode = (payload: unknown) => (payload === 'three' ? Promise.reject(cause) : payload)
  const named = { name: 'PayloadError', message: 'key "ann", version 3: decode payload: no number', cause }
  await assert.rejects(leat.load(name, 'ann', { decode, fromVersion: 2 }), named)
  for (const options of [{}, { snapshots }, { cache: new EntityCache(fold) }]) {
    await assert.rejects(
      leat.update(name, 'ann', () => [], { ...options, decode }),
      named,
    )
  }
  await assert.rejects(leat.load(name, 'ann', { decode: () => Promise.reject(new Snooze('1s')) }), Snooze)
})
