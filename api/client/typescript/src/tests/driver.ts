// Runs one job of python/tests/test_contract.py with the TypeScript client: node driver.js JOB

import { existsSync, readFileSync, writeSync } from 'node:fs'
import { createRequire } from 'node:module'
import { setTimeout as sleep } from 'node:timers/promises'
import { runInNewContext } from 'node:vm'
import {
  BatchError,
  Client,
  type Database,
  type Delivery,
  Inbox,
  type LeatError,
  Nack,
  Snooze,
  type StreamMessage,
} from '../index.js'
import { stringify } from '../json.js'
import { accounts, callKey, type KeyCall, sums } from './driver_sourcing.js'
import type { Scenario } from './driver_transactions.js'

interface Given {
  kind: 'text' | 'bytes' | 'integer' | 'json' | 'unsendable'
  value: string
  bytes: string
  key?: string
  contentType?: string
}

interface Job {
  do:
    | 'calls'
    | 'consume'
    | 'subscribe'
    | 'publish'
    | 'request'
    | 'ledger'
    | 'methods'
    | 'keys'
    | 'project'
    | 'rebuild'
    | 'replace'
    | 'triage'
    | 'transactions'
  url: string
  database: string
  channel: string
  point: string
  concurrency?: number
  batch?: number
  partitions?: number
  manual?: boolean
  report?: boolean
  fixed?: boolean
  hold?: string
  inbox?: string
  noAutoCause?: boolean
  tokenFile?: string
  trustEnv?: boolean
  typed?: boolean
  whole?: boolean
  fullRetryBatches?: boolean
  isolateRetries?: boolean
  brief?: boolean
  batches?: boolean
  cache?: { maxKeys?: number; ttl?: number }
  steps: { method: 'get' | 'publish' | 'delete' }[]
  timeout: number
  messages: Given[]
  calls: KeyCall[]
  scenarios: Scenario[]
  keys: string[]
}

const job: Job = JSON.parse(process.argv[2] ?? '')
const { channel, point, tokenFile } = job
const client = new Client(job.url, {
  autoCause: !job.noAutoCause,
  token: tokenFile && (() => readFileSync(tokenFile, 'utf8').trim()),
  dispatcher: job.trustEnv ? new (await import('undici')).EnvHttpProxyAgent() : undefined,
})
const stop = new AbortController()
const { signal } = stop
process.once('SIGTERM', () => stop.abort())

function say(event: string, more: object): void {
  writeSync(1, `${JSON.stringify({ event, at: Date.now() / 1000, ...more })}\n`)
}

class NoSuchOrder extends Error {}

let overdue = 0

const revoked = Proxy.revocable({}, {})
revoked.revoke()
const odd: unknown[] = [
  undefined,
  Object.create(null),
  revoked.proxy,
  Object.assign(new Error(), { message: Symbol('\ud800\0') }),
  new Nack('soon', { delay: '1.2.3s' }),
  new Snooze('100000h'),
  new Nack('later', { action: 7 as unknown as 'retry' }),
  new Nack('now', { action: 'deadLetter', delay: '1s' }),
]

/** Builds an error from a name, or from a list of wrap or join and further errors. Only a Nack is of this realm. */
function compose(shape: unknown): unknown {
  if (Array.isArray(shape)) {
    const members = shape.slice(1).map(compose)
    const source = shape[0] === 'wrap' ? `new Error('no order 7', { cause: members[0] })` : 'new AggregateError(members)'
    return runInNewContext(source, { members })
  }
  const errors: Record<string, () => unknown> = {
    fail: () => runInNewContext(`new Error('no order 7')`),
    fatal: () => runInNewContext(`new (class Fatal extends Error {})('no order 7')`),
    dead: () => new Nack('no order 7', { action: 'deadLetter' }),
    discard: () => new Nack('no order 7', { action: 'discard' }),
    snooze: () => new Snooze('1 hour'),
    overdue: () => new Snooze('-1ms'),
  }
  return (errors[String(shape)] ?? errors.discard)?.() // this client has no error that stops
}

async function handle(message: Delivery | StreamMessage, lost?: AbortSignal): Promise<void> {
  const { messageId: id, key, headers, payload } = message
  const { attempt } = message as Delivery
  say('begin', { id, key, attempt })
  while (!existsSync(String(headers.until ?? '/'))) {
    await sleep(10)
  }
  const orders: Record<string, () => unknown> = {
    throw: () => job.fixed || Promise.reject(new NoSuchOrder('no order 7')),
    nested: () => Promise.reject(new NoSuchOrder('no order 7', { cause: new Error(`${'ü'.repeat(9000)}the first cause`) })),
    snooze: () => existsSync(String(headers.gate)) || Promise.reject(new Snooze('50ms')),
    down: () => existsSync(String(headers.gate)) || Promise.reject(new Error('the service is down')),
    odd: () => Promise.reject(odd[Number(headers.odd) % odd.length]),
    compose: () => (headers.error === 'overdue' && ++overdue > 3) || Promise.reject(compose(headers.error)),
    crash: () => process.kill(process.pid, 'SIGKILL'),
    slow: () => sleep(300),
    hang: () => sleep(3_600_000, undefined, { signal: lost }).finally(() => say('cancelled', { id })),
    reply: () => client.reply(message, [payload]),
    cause: () => cause(id),
    commit: () => client.commit(channel, point, message as StreamMessage),
    apply: async () => (await import('./driver_transactions.js')).apply(job, message as Delivery),
    forward: async () => (await import('./driver_transactions.js')).forward(job),
    inbox: () => once(message as Delivery),
  }
  await orders[String(headers.do)]?.()
  if (job.brief) {
    return say('end', { id, key })
  }
  const binary = payload instanceof Uint8Array
  const raw = Buffer.from(message.raw).toString('base64')
  say('end', { id, key, raw, binary, json: binary || stringify(payload), headers: stringify(headers) })
}

async function cause(id: number): Promise<void> {
  const out = `${channel}.out`
  await client.publish(out, 1, { key: `publish-${id}` })
  await client.append(out, `append-${id}`, [1], { expectedVersion: 0 })
  await client.transact({ publish: [{ channel: out, messages: [{ payload: 1, routingKey: `transact-${id}` }] }] })
  await client.publish(out, 1, { key: `named-${id}`, causedBy: [id] })
  await client.publish(out, 1, { key: `none-${id}`, causedBy: [] })
  await new Client(job.url.replace('127.0.0.1', 'localhost')).publish(out, 1, { key: `stranger-${id}` })
  say('flow', { ids: (await client.flow(id)).messages.map((m) => m.messageId) })
}

/** Fails in the effect at the first attempt, and after it at the second. */
async function once(message: Delivery): Promise<void> {
  const { Pool } = createRequire(import.meta.url)('pg')
  const pool: Database & { end(): Promise<void> } = new Pool({ connectionString: job.database })
  const inbox = new Inbox(channel, 'public.leat_inbox')
  try {
    await inbox.create(pool)
    await inbox.prune(pool, '1 hour')
    const first = await inbox.once(pool, message, async (tx) => {
      await tx.query('insert into public.effects values ($1, $2)', [channel, message.attempt])
      if (message.attempt === 1) {
        throw new Error('in the effect')
      }
    })
    if (first) {
      throw new Error('after the effect')
    }
  } finally {
    await pool.end()
  }
}

function order(payload: unknown): unknown {
  if (!Number.isInteger(Object(payload).total)) {
    throw new TypeError('total must be an integer')
  }
  return payload
}

async function consume(): Promise<void> {
  const options = { signal, concurrency: job.concurrency, decode: job.typed ? order : undefined }
  const handleBatch = async (batch: Delivery[], lost: AbortSignal) => {
    say('batch', { size: batch.length })
    const results: unknown[] = []
    for (const message of batch) {
      results.push(await handle(message, lost).catch((error) => (job.whole ? Promise.reject(error) : error)))
    }
    throw new BatchError(results)
  }
  const { fullRetryBatches, isolateRetries } = job
  await (job.batch
    ? client.consumeBatches(channel, handleBatch, { ...options, maxBatch: job.batch, fullRetryBatches, isolateRetries })
    : client.consume(channel, handle, options))
}

async function subscribe(): Promise<void> {
  const options = {
    signal,
    point: point || undefined,
    from: point ? undefined : 'earliest',
    partitions: job.partitions,
    autoCommit: !job.manual,
    reportFailures: job.report,
  }
  const handleBatch = async (batch: StreamMessage[]) => {
    say('batch', { size: batch.length })
    for (const message of batch) {
      await handle(message)
    }
  }
  await (job.batch
    ? client.subscribeBatches(channel, handleBatch, { ...options, maxBatch: job.batch })
    : client.subscribe(channel, handle, options))
}

async function publish({ kind, value, bytes, key, contentType }: Given, n: number): Promise<void> {
  const values = {
    text: () => value,
    bytes: () => new Blob([Buffer.from(bytes, 'base64')]),
    integer: () => BigInt(value),
    json: () => JSON.parse(value),
    unsendable: () => new Set([1, 2]),
  }
  await client.publish(channel, values[kind](), { key, contentType }).then(
    () => say('stored', { n }),
    () => say('refused', { n }),
  )
}

async function request({ value }: Given, n: number): Promise<void> {
  await client.request(channel, Number(value), { timeout: 1000 * job.timeout, headers: { do: 'reply' } }).then(
    ({ payload }) => say('reply', { n, value: payload }),
    ({ code }: LeatError) => say('failed', { n, code }),
  )
}

async function ledger(): Promise<void> {
  const open = () => client.append(channel, 'ann', [1000], { expectedVersion: 0 })
  const withdraw = () =>
    client.update<number>(channel, 'ann', ({ messages }) =>
      messages.reduce((sum, m) => sum + m.payload, 0) >= 400 ? [-400] : [],
    )
  await open()
  const conflict = await open().catch(({ code }: LeatError) => code)
  await Promise.all([1, 2, 3, 4].map(withdraw))
  const { version } = await client.load(channel, 'ann')
  const behind = await client.waitForPoint(channel, point, 0, '10ms').catch(({ code }: LeatError) => code)
  const transaction = {
    commit: [{ stream: channel, point, offset: 0 }],
    publish: [{ channel: `${channel}.out`, messages: [{ payload: 1000 }] }],
  }
  const duplicates = [(await client.transact(transaction)).duplicate, (await client.transact(transaction)).duplicate]
  say('ledger', { seen: [conflict, version, behind, duplicates, (await client.waitForPoint(channel, point, 0)).next] })
}

async function project(): Promise<void> {
  const { Pool } = (await import('pg')).default
  const pool = new Pool({ connectionString: job.database })
  const apply = async (tx: Database, message: StreamMessage) => {
    if (job.hold) {
      say('applying', { offset: message.offset, version: message.version, publishedAt: message.publishedAt })
    }
    await tx.query('insert into applied values ($1)', [message.messageId])
    if (message.headers.do === 'swallow') {
      await tx.query('select 1 / 0').catch(() => {})
    } else if (message.headers.do === 'rollback' || message.headers.do === 'abort') {
      await tx.query('rollback')
    }
    await handle(message)
  }
  const applyAll = async (tx: Database, batch: StreamMessage[]) => {
    say('batch', { size: batch.length })
    for (const message of batch) {
      await apply(tx, message)
    }
  }
  const inbox = job.inbox ? new Inbox(job.inbox) : undefined
  const options = { pool, signal, partitions: job.partitions, maxBatch: job.batch, holdKeysIn: job.hold, inbox }
  await (job.batches ? client.projectBatches(channel, point, applyAll, options) : client.project(channel, point, apply, options))
  say('returned', {})
  await pool.end()
}

async function replace(): Promise<void> {
  for (const { key = '', value } of job.messages) {
    const { messageId, code } = await client.replace(channel, Number(value), { key, delay: '1h' }).catch((error) => error)
    say('replaced', { result: messageId ?? code })
  }
}

async function triage(): Promise<void> {
  const letters = await client.deadLetters(channel, { key: 'ann' })
  const { recovered } = await client.recover(channel, letters.slice(0, 1))
  const { purged } = await client.purgeDeadLetters(channel, { key: 'bob' })
  say('triage', { seen: [letters.length, letters[0]?.payload, letters[0]?.detail, recovered, purged] })
}

async function calls(): Promise<void> {
  for (const { method } of job.steps) {
    const call =
      method === 'publish' ? client.publish(channel, 1) : client.call(method, '/v1/channels/{name}', { path: { name: channel } })
    say('call', { error: await call.then(() => '', String) })
  }
}

const jobs = {
  calls,
  replace,
  triage,
  project,
  transactions: async () => (await import('./driver_transactions.js')).run(job, client, say),
  rebuild: async () => (await import('./driver_rebuild.js')).run(job, client, say),
  methods: async () => (await import('./driver_methods.js')).run(job, say),
  consume,
  subscribe,
  ledger,
  wait: async () => {
    for (const offset of [0, 1, 2]) {
      const outcome = await client.waitForPoint(channel, point, offset).then(
        (found) => found.outcome,
        (error: LeatError) => `${error.code}: ${error.point?.outcome}`,
      )
      say('waited', { outcome })
    }
  },
  keys: async () => {
    const caches = { accounts: accounts(job.cache), sums: sums(channel) }
    const report = async (call: KeyCall): Promise<void> => {
      say('called', { seen: await callKey(client, channel, call, caches, report) })
    }
    for (const call of job.calls) {
      await Promise.all(Array.from({ length: call.times ?? 1 }, () => report(call)))
    }
  },
  publish: () => Promise.all(job.messages.map(publish)),
  request: () => Promise.all(job.messages.map(request)),
}
await jobs[job.do]()
