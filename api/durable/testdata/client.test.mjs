// Programs that use the protocol's own JavaScript client as its README does. .ci/durable-streams runs them.
import { randomUUID } from 'node:crypto'
import { DurableStream, IdempotentProducer, stream } from '@durable-streams/client'
import { expect, test } from 'vitest'

const create = () => DurableStream.create({ url: `${process.env.DURABLE_STREAMS_URL}/${randomUUID()}`, contentType: 'application/json' })
const read = async (options) => (await stream(options)).json()

/** Sends values through a producer, and returns the statuses of its errors. */
async function produce(target, values, options = {}) {
  const errors = []
  const producer = new IdempotentProducer(target, 'importer', { ...options, onError: (error) => errors.push(error.status) })
  for (const value of values) {
    producer.append(JSON.stringify(value))
  }
  await producer.flush()
  return errors
}

/** Compares long lists without printing them. */
function expectSame(got, want) {
  expect(got.length).toBe(want.length)
  expect(got.findIndex((value, i) => JSON.stringify(value) !== JSON.stringify(want[i]))).toBe(-1)
}

const readings = (length) => Array.from({ length }, (_, n) => ({ n, sensor: 'a-17', value: 21.5 }))

test('a producer imports small messages, and a single request reads them all', async () => {
  const target = await create()
  expect(await produce(target, readings(15_000))).toEqual([])
  expectSame(await read({ url: target.url, live: false }), readings(15_000))
})

test('batches that together exceed the input budget take turns, and a long history is read in both documented ways', async () => {
  const target = await create()
  const values = Array.from({ length: 200_000 }, (_, n) => ({ reading: n })) // about 60,000 in a batch
  expect(await produce(target, values)).toEqual([])
  expectSame(await read({ url: target.url }), values)

  const history = []
  for (let offset = '-1', upToDate = false; !upToDate; ) {
    const response = await stream({ url: target.url, offset, live: false })
    const page = await response.json()
    expect(page.length).toBe(100_000)
    history.push(page)
    ;({ offset, upToDate } = response)
  }
  expectSame(history.flat(), values)
})

test('several producers import rows of ordinary size at once', async () => {
  const values = Array.from({ length: 42_000 }, (_, n) => ({ n, text: 'x'.repeat(100) })) // about 8,500 in a batch
  const targets = await Promise.all(Array.from({ length: 5 }, create))
  expect((await Promise.all(targets.map((target) => produce(target, values)))).flat()).toEqual([])
  for (const target of targets) {
    expectSame(await read({ url: target.url }), values)
  }
})

test('a batch of more than 100,000 messages is refused whole, and smaller batches help', async () => {
  const target = await create()
  const digits = Array.from({ length: 100_001 }, (_, n) => n % 10)
  expect(await produce(target, digits)).toEqual([413])
  expect(await read({ url: target.url, live: false })).toEqual([])
  expect(await produce(target, digits, { maxBatchBytes: 100_000 })).toEqual([])
  expectSame(await read({ url: target.url }), digits)
})
