import { drizzle } from 'drizzle-orm/node-postgres'
import { migrate } from 'drizzle-orm/node-postgres/migrator'
import { Client } from 'leat-client'
import { OrderPlaced } from './events.ts'
import { billing, inbox, project } from './worker.ts'

const {
  LEAT_URL = 'http://127.0.0.1:8080',
  LEAT_TOKEN,
  PAYMENTS_URL = 'http://127.0.0.1:8091/charges',
  DATABASE_URL,
  PORT = 8000,
} = process.env
const role = process.argv[2]
const client = new Client(LEAT_URL, { token: LEAT_TOKEN, name: role })
// Without these, a statement can wait forever if the database's host vanishes. A migration may take long, so it has no query_timeout.
const timeouts = {
  connectionTimeoutMillis: 10_000,
  keepAlive: true,
  keepAliveInitialDelayMillis: 10_000,
  query_timeout: role === 'migrate' ? 0 : 30_000,
}
const db = drizzle({ connection: { connectionString: DATABASE_URL, allowExitOnIdle: true, ...timeouts } })
db.$client.on('error', console.error) // without a listener, node-postgres ends the process when an idle connection breaks

const stop = new AbortController()
const { signal } = stop
for (const name of ['SIGINT', 'SIGTERM']) process.once(name, () => stop.abort())

if (role === 'migrate') {
  await migrate(db, { migrationsFolder: 'drizzle' })
  await inbox.create(db)
} else if (role === 'web') {
  const { web } = await import('./web.ts')
  await web(client, db).listen({ host: '127.0.0.1', port: Number(PORT), signal })
} else if (role === 'worker') {
  await Promise.all([
    client.consume('billing', billing(client, db, PAYMENTS_URL), { decode: OrderPlaced, concurrency: 8, signal }),
    project(client, db, signal),
  ])
} else {
  throw new Error('usage: main.ts migrate | web | worker')
}
