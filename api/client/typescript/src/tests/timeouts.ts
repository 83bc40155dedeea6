// Calls that give up, and what they say about their outcome.

import assert from 'node:assert/strict'
import { getEventListeners, once } from 'node:events'
import { createServer } from 'node:http'
import { type TestContext, test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import type { Client, TimeLimitOptions } from '../index.js'
import { broker, freePort, listen, quiet, until } from './broker.js'

const writes: Record<string, (leat: Client, options: TimeLimitOptions) => Promise<unknown>> = {
  publish: (leat, options) => leat.publish('limited', 1, options),
  replace: (leat, options) => leat.replace('limited', 1, { ...options, key: 'k' }),
  append: (leat, options) => leat.append('limited-events', 'k', [1], { ...options, expectedVersion: 0 }),
  update: (leat, options) => leat.update('limited-events', 'k', () => [1], options),
  transact: (leat, options) => leat.transact({ publish: [{ channel: 'limited', messages: [{ payload: 1 }] }] }, options),
}

async function declared(): Promise<Client> {
  const leat = quiet()
  await leat.declare('limited')
  await leat.declare('limited-events', { kind: 'stream', policy: { versioned: true } })
  return leat
}

/** Holds back the posts to a path until they are released or aborted. */
function hold(t: TestContext, path = ''): { request: RequestInit; release: () => void }[] {
  const held: ReturnType<typeof hold> = []
  const original = fetch
  t.mock.method(globalThis, 'fetch', async (url: string, request: RequestInit) => {
    if (request.method === 'POST' && url.includes(path)) {
      await new Promise<void>((release) => {
        held.push({ request, release })
        request.signal?.addEventListener('abort', () => release())
      })
    }
    return original(url, request)
  })
  return held
}

test('a limit that is not reached leaves no listener, and a wrong one is refused', async () => {
  const leat = await declared()
  const { signal } = new AbortController()
  for (const write of Object.values(writes)) {
    await write(leat, { timeout: 60_000, signal })
    await assert.rejects(async () => write(leat, { timeout: 0 }), RangeError)
    await assert.rejects(write(leat, { signal: AbortSignal.abort('why') }), { code: 'aborted', uncertain: false, cause: 'why' })
  }
  assert.deepEqual(getEventListeners(signal, 'abort'), [])
})

test('a timeout holds against a silent broker', async (t) => {
  const silent = createServer(() => {})
  t.after(() => silent.close().closeAllConnections())
  const leat = quiet(`http://127.0.0.1:${await listen(silent)}`)
  for (const [name, write] of Object.entries(writes)) {
    const uncertain = name !== 'update' // which is still loading
    await assert.rejects(write(leat, { timeout: 10 }), { code: 'timeout', uncertain, retryable: !uncertain }, name)
  }
  await assert.rejects(leat.publish('q', 1, { timeout: 10, dedupId: 'mine' }), { uncertain: true, retryable: true })
  await assert.rejects(leat.load('s', 'k', { signal: AbortSignal.timeout(10) }), { code: 'timeout', uncertain: false })
})

test('a wait for a point gives up on a silent broker, and its request ends', { timeout: 60_000 }, async (t) => {
  const silent = createServer(() => {})
  t.after(() => silent.close().closeAllConnections())
  const leat = quiet(`http://127.0.0.1:${await listen(silent)}`)
  const stop = new AbortController()
  const waiting = leat.waitForPoint('s', 'p', 0, '20s', { signal: stop.signal })
  const [, response] = await once(silent, 'request')
  stop.abort()
  await Promise.all([assert.rejects(waiting, { code: 'aborted' }), once(response, 'close')])

  const expired = { code: 'timeout', uncertain: false, retryable: true, detail: 'The call did not finish within 10 ms.' }
  await assert.rejects(leat.waitForPoint('s', 'p', 0, '20s', { timeout: 10 }), expired)
})

test('a write that is given up in flight may be stored, and its request ends', async (t) => {
  const leat = await declared()
  const held = hold(t)
  for (const [name, write] of Object.entries(writes)) {
    const stop = new AbortController()
    const writing = write(leat, { signal: stop.signal })
    await until(() => held.length)
    stop.abort()
    await assert.rejects(writing, { code: 'aborted', uncertain: true, message: /may be stored/ }, name)
    assert(held.pop()?.request.signal?.aborted, name)
  }
})

test('a publish that is given up between refused connections is not stored', async () => {
  const stop = new AbortController()
  const leat = quiet(`http://127.0.0.1:${await freePort()}`, { warn: () => stop.abort() })
  const message = /nothing was stored.*unreachable/
  await assert.rejects(leat.publish('q', 1, { signal: stop.signal }), { uncertain: false, retryable: true, message })
})

test('a publish that gives up spares its batch, and is not sent later', async (t) => {
  const leat = await declared()
  const held = hold(t)
  const patient = leat.publish('limited', 'patient', { dedupId: '', timeout: 60_000 })
  await assert.rejects(leat.publish('limited', 'in flight', { timeout: 1 }), { uncertain: true })
  await assert.rejects(leat.publish('limited', 'queued', { timeout: 1 }), { uncertain: false })
  const last = leat.publish('limited', 'last')
  held[0]?.release()
  await patient
  await until(() => held[1])
  held[1]?.release()
  await last
  assert.doesNotMatch(String(held[1]?.request.body), /queued/)
})

test('an update that is given up during decide appends nothing', async (t) => {
  const leat = await declared()
  const held = hold(t)
  const stop = new AbortController()
  const decide = () => {
    stop.abort()
    return [1]
  }
  await assert.rejects(leat.update('limited-events', 'late', decide, { signal: stop.signal }), { uncertain: false })
  await setImmediate()
  assert.deepEqual(held, [])
})

test('an update that is given up while it stores a snapshot has succeeded', async (t) => {
  const leat = await declared()
  await leat.declare('limited-snapshots', { kind: 'stream', policy: { versioned: true } })
  await leat.append('limited-events', 'folded', [1], { expectedVersion: 0 })
  const held = hold(t, `${broker.url}/v1/channels/limited-snapshots`)
  const stop = new AbortController()
  const snapshots = { stream: 'limited-snapshots', initial: 0, fold: (n: number) => n + 1, every: 1 }
  const updating = leat.update('limited-events', 'folded', () => [2], { snapshots, signal: stop.signal })
  await until(() => held.length)
  stop.abort()
  assert.equal((await updating)[0]?.version, 2)
})
