import assert from 'node:assert/strict'
import { createHash, randomUUID } from 'node:crypto'
import { test } from 'node:test'
import { broker, Cutter, quiet, until } from './broker.js'

const seed = process.env.TEST_SEED ?? randomUUID()
let drawn = 0

/** Like Math.random, which takes no seed. */
function random(): number {
  return createHash('sha256').update(`${seed}/${drawn++}`).digest().readUInt32BE() / 2 ** 32
}

// A proxy cuts each connection after 100 bytes to 1 MB in one direction, so that handshakes, requests, responses and
// frames all get interrupted. The test also kills the broker.
test('broken connections lose nothing and double nothing', async () => {
  const direct = quiet()
  await direct.declare('torn', { policy: { lease: '2s', maxDeliveries: 0, retry: { maxDelay: '1s' } } }) // unlimited deliveries, since each disconnect uses one
  await direct.declare('torn.stream', { kind: 'stream' })
  const cutter = await new Cutter().start()
  cutter.bytes = () => Math.round(10 ** (2 + 4 * random()))
  let losses = 0
  const leat = quiet(cutter.url, { warn: () => losses++ })
  const stop = new AbortController()
  const { signal } = stop

  const handled = new Set<number>()
  const consumed = leat.consume<number>('torn', ({ payload }) => handled.add(payload), { signal, concurrency: 4 })
  const offsets: number[] = []
  const read = new Set<number>()
  const subscribed = leat.subscribe<number>(
    'torn.stream',
    ({ offset, payload }) => {
      offsets.push(offset)
      read.add(payload)
    },
    { signal, point: 'p', from: 'earliest' },
  )

  let all = 0
  const publish = async (time: number) => {
    for (const end = Date.now() + time; Date.now() < end;) {
      const numbers = Array.from({ length: 1 + 30 * random() }, () => all++)
      await Promise.all(numbers.flatMap((n) => [leat.publish('torn', n), leat.publish('torn.stream', n)]))
    }
  }
  await publish(2000)
  // A busy machine opens fewer connections in that time.
  for (const end = Date.now() + 30_000; losses <= 20 && Date.now() < end;) {
    await publish(200)
  }
  const killed = broker.kill('SIGKILL').then(() => broker.restart())
  const stopCutting = () => {
    cutter.bytes = () => Number.POSITIVE_INFINITY
  }
  // Stop cutting connections 15 s after the broker's outage: by then, a publisher's backoff leaves it only a few
  // attempts before its one-minute timeout.
  const deadline = killed.then(() => setTimeout(stopCutting, 15_000))
  await publish(2000)
  clearTimeout(await deadline)
  stopCutting()
  cutter.cut()
  await publish(100)
  await until(() => handled.size === all && read.size === all)
  await until(async () => {
    const { counts } = await direct.call('get', '/v1/channels/{name}', { path: { name: 'torn' } })
    return counts && counts.ready + counts.inFlight + counts.delayed === 0
  })
  stop.abort()
  await Promise.all([consumed, subscribed])
  cutter.stop()

  assert(losses > 20, `only ${losses} losses`)
  assert.deepEqual(
    offsets,
    Array.from({ length: all }, (_, n) => n),
    'the reader got each message once and in order, and each was stored once',
  )
  const times: Record<string, Map<number, number>> = { 'message.published': new Map(), 'message.acked': new Map() }
  const query = { channel: 'torn', kind: Object.keys(times).join(), payload: false, limit: 1000 }
  for (let cursor: string | undefined = ''; cursor !== undefined;) {
    const page: { events: { kind: string; messageIds?: number[] }[]; nextCursor?: string } = await direct.call(
      'get',
      '/v1/events',
      {
        query: { ...query, ...(cursor && { cursor }) },
      },
    )
    for (const { kind, messageIds = [] } of page.events) {
      for (const id of messageIds) {
        times[kind]?.set(id, (times[kind]?.get(id) ?? 0) + 1)
      }
    }
    cursor = page.nextCursor
  }
  for (const [kind, ids] of Object.entries(times)) {
    assert.equal(ids.size, all, kind)
    assert(
      [...ids.values()].every((n) => n === 1),
      kind,
    )
  }
})
