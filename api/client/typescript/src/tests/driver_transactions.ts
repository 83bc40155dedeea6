// The jobs of python/tests/test_transactions.py and test_two_logs.py, which describe their steps.

import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { Client, type Database, type Delivery, Inbox } from '../index.js'
import type { Any, Library } from './databases.js'

export interface Scenario {
  name: string
  attempts: string[][]
}

interface Job {
  url: string
  database: string
  channel: string
  batch?: number
  scenarios: Scenario[]
}

type Internals = pg.Client & { connectionParameters: { query_timeout?: number }; _queryable: boolean; _ending: boolean }

/** A kind of database object, and the connection of node-postgres that is behind a transaction of it. */
interface Mode extends Pick<Library, 'query' | 'commit' | 'rollback' | 'pass'> {
  open(): unknown
  connection(tx: Any): Promise<Internals>
}

async function play(job: Job, client: Client, mode: Mode, tx: Any, entry: string, steps: string[]): Promise<void> {
  const query = async (text: string) => mode.query(tx, text)
  const actions: Record<string, () => unknown> = {
    publish: () => client.publishTx(mode.pass?.(tx) ?? tx, `${job.channel}.parked`, 1, { key: entry }),
    throw: () => Promise.reject(new Error('no order 7')),
    'commit()': () => (mode.commit ? mode.commit(tx) : query('COMMIT;')),
    'rollback()': () => (mode.rollback ? mode.rollback(tx) : query('rollback')),
    'close the cursor': () => tx.release?.(),
    'close the connection': async () => (await mode.connection(tx)).end(),
    'time out': async () => {
      ;(await mode.connection(tx)).connectionParameters.query_timeout = 20 // for good, so that it also hits the rollback
      for (;;) {
        await query('select pg_sleep(0.3)') // after a stall, Node.js reads the response before it runs the timer
      }
    },
    idle: () => sleep(50),
    // The effect is abandoned, as by Promise.race, and goes on.
    cancel: () => {
      const late = () => query(`insert into effects values ('${entry}', 'late')`).catch(() => {})
      void query('select').then(late, late).then(late)
      throw new Error('cancelled')
    },
  }
  for (const given of steps) {
    const step = given.replace(/^try /, '')
    try {
      await (actions[step] ?? (() => query(step.replaceAll('ENTRY', entry))))()
    } catch (error) {
      if (step === given) {
        throw error
      }
    }
  }
}

/** Returns the modes by name. Those with a pool can also run a projector. */
async function modesOf(job: Job): Promise<{ pooled: Record<string, Mode>; single: Record<string, Mode> }> {
  const { libraries } = await import('./databases.js')
  const config = { connectionString: job.database }
  const plain = { query: (tx: Database, text: string) => tx.query(text), connection: async (tx: Internals) => tx }
  const one = (more: object): Mode => {
    let connection: Internals | undefined
    const open = async () => {
      if (!connection?._queryable || connection._ending) {
        connection = new pg.Client({ ...config, ...more }) as Internals
        await connection.connect()
      }
      connection.connectionParameters.query_timeout = 0
      return connection
    }
    return { ...plain, open }
  }
  const pool = new pg.Pool(config)
  const pooled: Record<string, Mode> = { pool: { ...plain, open: () => pool } }
  for (const [name, make] of Object.entries(libraries)) {
    let latest: Internals
    // With one connection, a leak stops the test.
    const behind = new pg.Pool({ ...config, max: 1 }).on('acquire', (connection) => {
      latest = connection as unknown as Internals
      latest.connectionParameters.query_timeout = 0
    })
    const library = await make(behind)
    pooled[name] = { ...library, open: () => library.database, connection: async () => latest }
  }
  return { pooled, single: { client: one({}), pipeline: one({ pipeline: true }) } }
}

export async function run(job: Job, client: Client, say: (event: string, more: object) => void): Promise<void> {
  const { pooled, single } = await modesOf(job)
  const inbox = new Inbox('billing')
  const enter = async (name: string, mode: Mode) => {
    await inbox.create((await mode.open()) as Database)
    for (const scenario of job.scenarios) {
      const entry = `${name}/${scenario.name}`
      const results = []
      for (const steps of scenario.attempts) {
        const effect = (tx: unknown) => play(job, client, mode, tx, entry, steps)
        results.push(await inbox.once((await mode.open()) as Database, entry, effect).catch(String))
      }
      say('inbox', { result: [entry, results] })
    }
  }
  const project = async (name: string, mode: Mode) => {
    const path = { name: job.channel, point: `projector-${name}` }
    const { retry } = await client.call('get', '/v1/streams/{name}/points/{point}', { path: { ...path, point: 'p' } })
    await client.call('put', '/v1/streams/{name}/points/{point}', { path, body: { from: 'earliest' } })
    await client.call('patch', '/v1/streams/{name}/points/{point}', { path, body: { retry } })
    const seen = new Set<number>()
    const apply = (tx: unknown, { offset }: { offset: number }) => {
      const scenario = job.scenarios[offset] as Scenario
      const steps = scenario.attempts[seen.has(offset) ? 1 : 0] ?? []
      seen.add(offset)
      return play(job, client, mode, tx, `${path.point}/${scenario.name}`, steps)
    }
    const options = { pool: mode.open() as pg.Pool, maxBatch: job.batch ?? 1 }
    say('projector', { result: [path.point, await client.project(job.channel, path.point, apply, options).catch(String)] })
  }
  await Promise.all(Object.entries({ ...pooled, ...single }).map(([name, mode]) => enter(name, mode)))
  await Promise.all(Object.entries(pooled).map(([name, mode]) => project(name, mode)))
  process.exit()
}

async function connected(job: Job, work: (database: Database) => Promise<unknown>): Promise<void> {
  const database = new pg.Client(job.database)
  await database.connect()
  await work(database).finally(() => database.end())
}

/** Records a message through an inbox, and then fails once, so that the message comes again. */
export function apply(job: Job, message: Delivery): Promise<void> {
  return connected(job, async (database) => {
    const inbox = new Inbox('billing')
    const insert = (tx: Database) => tx.query('insert into applied values ($1)', [message.messageId])
    await inbox.create(database)
    if (await inbox.once(database, message, insert, message.headers.business ? { key: String(message.headers.business) } : {})) {
      throw new Error('after the effect')
    }
  })
}

/** Publishes in a transaction of the job's database. */
export function forward(job: Job): Promise<void> {
  const named = new Client(job.url, { name: 'billing-v42' })
  return connected(job, (database) => named.publishTx(database, job.channel, 1, { headers: { n: 1 } }))
}
