// Warns when one of the client's own statements waits for the application's database for a minute. It cancels nothing, because
// the connection and its limits are the application's.

import type { Sql } from './adapter.js'

export type Warn = (text: string) => void

const warnAfter = 60_000
const warning =
  'a statement has waited for the database for a minute: it is blocked, or its host has vanished, ' +
  'which the connection notices only with a limit such as query_timeout'

/** Begins to watch a wait, and returns the function that ends it. */
export function watchWait(warn: Warn = (text) => console.warn(`leat: ${text}`)): () => void {
  const timer = setTimeout(warn, warnAfter, warning)
  const inNode = timer as unknown as { unref?: () => void } // in a browser, a timer is a number
  inNode.unref?.() // a shutdown may abandon the statement
  return () => clearTimeout(timer)
}

/** Settles as the statement does. */
export async function watched<R>(statement: Promise<R>, warn?: Warn): Promise<R> {
  const end = watchWait(warn)
  try {
    return await statement
  } finally {
    end()
  }
}

/** Returns a function that runs statements as sql does, and watches each. */
export function watchedSql(sql: Sql, warn?: Warn): Sql {
  return (text, values) => watched(sql(text, values), warn)
}
