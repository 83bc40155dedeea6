// The job "methods" of python/tests/test_last_release.py: it calls each method of the client without options.

import pg from 'pg'
import { Client, type StreamMessage } from '../index.js'

interface Job {
  url: string
  database: string
  /** A versioned stream. The queue has the suffix .queue */
  channel: string
}

export async function run({ url, database, channel: stream }: Job, say: (event: string, more: object) => void) {
  const queue = `${stream}.queue`
  const pool = new pg.Pool({ connectionString: database })
  const tx = await pool.connect()
  let message: StreamMessage
  let published: number

  /** Runs a reader until its first message. */
  async function first<T>(read: (handler: (value: T) => void, signal: AbortSignal) => Promise<void>): Promise<void> {
    const stop = new AbortController()
    await read(() => stop.abort(), stop.signal)
  }

  const calls: { [Name in keyof Client]?: (leat: Client) => Promise<unknown> } = {
    declare: (leat) => leat.declare(queue),
    call: (leat) => leat.call('put', '/v1/streams/{name}/points/{point}', { path: { name: stream, point: 'p' }, body: {} }),
    publish: async (leat) => {
      published = (await leat.publish(queue, 1)).messageId as number
    },
    consume: (leat) => first((handler, signal) => leat.consume(queue, handler, { signal })),
    flow: (leat) => leat.flow(published),
    replace: (leat) => leat.replace(queue, 1, { key: 'ann' }),
    cancel: (leat) => leat.cancel(queue, 'ann'),
    publishTx: (leat) => leat.publishTx(tx, queue, 1, { key: 'ann' }),
    cancelTx: (leat) => leat.cancelTx(tx, queue, 'ann'),
    waitForFlow: (leat) => leat.waitForFlow(published),
    transact: (leat) => leat.transact({ publish: [{ channel: queue, messages: [{ payload: 1 }] }] }),
    consumeBatches: (leat) => first((handler, signal) => leat.consumeBatches(queue, handler, { signal })),
    deadLetters: (leat) => leat.deadLetters(queue),
    recover: (leat) => leat.recover(queue, 'all'),
    purgeDeadLetters: (leat) => leat.purgeDeadLetters(queue, 'all'),
    request: async (leat) => {
      const stop = new AbortController()
      const replying = leat.consume(queue, (request) => leat.reply(request, 1), { signal: stop.signal })
      await Promise.all([replying, leat.request(queue, 1).finally(() => stop.abort())])
    },
    reply: (leat) => leat.reply({ headers: { 'reply-to': queue, 'correlation-id': '1' } }, 1),
    append: (leat) => leat.append(stream, 'ann', [1], { expectedVersion: 0 }),
    update: (leat) => leat.update(stream, 'ann', () => [1]),
    load: (leat) => leat.load(stream, 'ann'),
    subscribe: async (leat) => {
      for await (message of leat.subscribe(stream, { point: 'p' })) {
        break
      }
    },
    subscribeBatches: (leat) => first((handler, signal) => leat.subscribeBatches(stream, handler, { point: 'b', signal })),
    reportFailure: (leat) => leat.reportFailure(stream, 'p', message, 'no order 7'),
    commit: (leat) => leat.commit(stream, 'p', message),
    waitForPoint: (leat) => leat.waitForPoint(stream, 'p', 0),
    failPoint: (leat) => leat.failPoint(stream, 'p', 1, 'no order 7'),
    project: (leat) => first((handler, signal) => leat.project(stream, 'q', handler, { pool, signal })),
    projectBatches: (leat) => first((handler, signal) => leat.projectBatches(stream, 'r', handler, { pool, signal })),
    rebuildKeys: (leat) => leat.rebuildKeys(stream, 'q', () => {}, { pool, keys: ['ann'], deleteRows: () => {} }),
    rebuildKeysBatches: (leat) => leat.rebuildKeysBatches(stream, 'r', () => {}, { pool, keys: ['ann'], deleteRows: () => {} }),
  }
  for (const [name, call] of Object.entries(calls)) {
    await call(new Client(url, { name })).catch((error) => say('failed', { failure: [name, String(error)] }))
    say('method', { name })
  }
  tx.release()
  await pool.end()
}
