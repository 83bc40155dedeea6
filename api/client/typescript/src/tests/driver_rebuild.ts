// The job of python/tests/test_rebuild_keys.py.

import { existsSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import type { Client, Database, StreamMessage } from '../index.js'

interface Job {
  database: string
  channel: string
  point: string
  keys: string[]
  gate?: string
  batch?: number
  batches?: boolean
  hold?: string
}

export async function run(job: Job, client: Client, say: (event: string, more: object) => void): Promise<void> {
  const pool = new pg.Pool({ connectionString: job.database })
  const deleteRows = async (tx: Database, key: string) => {
    say('delete', { key })
    while (job.gate && !existsSync(job.gate)) {
      await sleep(20)
    }
    await tx.query('delete from applied where id in (select id from owners where key = $1)', [key])
  }
  const apply = async (tx: Database, message: StreamMessage) => {
    if (message.headers.unfixed) {
      throw new Error('no order 7')
    }
    say('apply', { place: [message.offset, message.version ?? 0] })
    await tx.query('insert into applied values ($1)', [message.messageId])
  }
  const applyAll = async (tx: Database, batch: StreamMessage[]) => {
    say('batch', { size: batch.length })
    for (const message of batch) {
      await apply(tx, message)
    }
  }
  const options = { pool, keys: job.keys, deleteRows, maxBatch: job.batch, holdKeysIn: job.hold }
  const { rebuilt, refused } = await (job.batches
    ? client.rebuildKeysBatches(job.channel, job.point, applyAll, options)
    : client.rebuildKeys(job.channel, job.point, apply, options))
  say('rebuilt', { result: [rebuilt, Object.fromEntries(refused)] })
  await pool.end()
}
