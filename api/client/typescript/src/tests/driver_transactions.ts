// The jobs of python/tests/test_transactions.py and test_two_logs.py, which describe their steps.

import pg from 'pg'
import { Client, type Database, type Delivery, Inbox } from '../index.js'

export interface Scenario {
  name: string
  attempts: string[][]
}

interface Job {
  url: string
  database: string
  channel: string
  scenarios: Scenario[]
}

type Internals = pg.Client & { connectionParameters: { query_timeout?: number }; _queryable: boolean; _ending: boolean }

async function play(job: Job, client: Client, tx: Database, entry: string, steps: string[]): Promise<void> {
  const actions: Record<string, () => unknown> = {
    publish: () => client.publishTx(tx, `${job.channel}.parked`, 1, { key: entry }),
    throw: () => Promise.reject(new Error('no order 7')),
    'commit()': () => tx.query('COMMIT;'),
    'rollback()': () => tx.query('rollback'),
    'close the cursor': () => (tx as pg.PoolClient).release(),
    'close the connection': () => (tx as pg.Client).end(),
    'time out': () => {
      ;(tx as Internals).connectionParameters.query_timeout = 20 // for good, so that it also hits the rollback
      return tx.query('select pg_sleep(0.3)')
    },
    // The effect is abandoned, as by Promise.race, and goes on.
    cancel: () => {
      const late = () => tx.query(`insert into effects values ('${entry}', 'late')`).catch(() => {})
      void tx.query('select').then(late, late).then(late)
      throw new Error('cancelled')
    },
  }
  for (const given of steps) {
    const step = given.replace(/^try /, '')
    try {
      await (actions[step] ?? (() => tx.query(step.replaceAll('ENTRY', entry))))()
    } catch (error) {
      if (step === given) {
        throw error
      }
    }
  }
}

export async function run(job: Job, client: Client, say: (event: string, more: object) => void): Promise<void> {
  const config = { connectionString: job.database }
  const pool = new pg.Pool(config)
  const single = (more: object) => {
    let connection: Internals | undefined
    return async () => {
      if (!connection?._queryable || connection._ending) {
        connection = new pg.Client({ ...config, ...more }) as Internals
        await connection.connect()
      }
      connection.connectionParameters.query_timeout = 0
      return connection
    }
  }
  const modes = { pool: async () => pool, client: single({}), pipeline: single({ pipeline: true }) }
  const inbox = new Inbox('billing')
  await inbox.create(pool)
  for (const [mode, database] of Object.entries(modes)) {
    for (const { name, attempts } of job.scenarios) {
      const entry = `${mode}/${name}`
      const results = []
      for (const steps of attempts) {
        results.push(await inbox.once(await database(), entry, (tx) => play(job, client, tx, entry, steps)).catch(String))
      }
      say('inbox', { result: [entry, results] })
    }
  }
  const seen = new Set<number>()
  const apply = (tx: Database, { offset }: { offset: number }) => {
    const { name, attempts } = job.scenarios[offset] as Scenario
    const steps = attempts[seen.has(offset) ? 1 : 0] ?? []
    seen.add(offset)
    return play(job, client, tx, `projector/${name}`, steps)
  }
  say('projector', { result: ['projector', await client.project(job.channel, 'p', apply, { pool, maxBatch: 1 }).catch(String)] })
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
