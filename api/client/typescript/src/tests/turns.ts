import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Client } from '../index.js'
import { quiet } from './broker.js'

const from = 'earliest'

/** Ways to call work for the messages of a queue and a stream. */
const readers: Record<string, (leat: Client, work: () => void, signal: AbortSignal) => Promise<unknown>> = {
  'a consumer': (leat, work, signal) => leat.consume('busy', work, { signal }),
  'concurrent handlers that block after an await': (leat, work, signal) =>
    leat.consume('busy', () => Promise.resolve().then().then().then(work), { signal, concurrency: 4 }),
  'a consumer of batches': (leat, work, signal) => leat.consumeBatches('busy', work, { signal, maxBatch: 2 }),
  'a subscription': (leat, work, signal) => leat.subscribe('busy.stream', work, { signal, from }),
  'a subscription of batches': (leat, work, signal) => leat.subscribeBatches('busy.stream', work, { signal, from, maxBatch: 2 }),
  'a loop': async (leat, work, signal) => {
    for await (const _ of leat.subscribe('busy.stream', { signal, from })) {
      work()
    }
  },
  'several readers': (leat, work, signal) =>
    Promise.all([leat.consume('busy', work, { signal }), leat.subscribe('busy.stream', work, { signal, from })]),
}

test('timers and signals get a turn between synchronous handlers', async (t) => {
  const leat = quiet()
  await leat.declare('busy')
  await leat.declare('busy.stream', { kind: 'stream' })
  await Promise.all(Array.from({ length: 40 }, (_, n) => [leat.publish('busy', n), leat.publish('busy.stream', n)]).flat())
  for (const [name, read] of Object.entries(readers)) {
    await t.test(name, async () => {
      const stop = new AbortController()
      const pending: number[] = []
      let events = 0
      const noticed = () => events--
      const work = () => {
        if (pending.push(events) === 3) {
          stop.abort()
        } else {
          events += 2
          setTimeout(noticed)
          process.kill(process.pid, 'SIGURG') // the event loop polls for signals as it does for sockets
        }
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 110)
      }
      process.on('SIGURG', noticed) // on SIGUSR2, a process of node --test would write a diagnostic report
      await read(leat, work, stop.signal).finally(() => process.off('SIGURG', noticed))
      assert.deepEqual(pending, [0, 0, 0])
    })
  }
})
