// The rows by which an inbox knows a message. api/internal/apptx/doc.go explains them.

import type { Schemas } from './types.js'

export type Message = Partial<Omit<Schemas['Delivery'], 'headers'>> & {
  stream?: string
  log?: string
  headers?: Record<string, unknown>
}

export interface InboxRow {
  text: string
  /** Which messages write it: only this one; this original and its copies; this copy and the failures in its queue; or several. */
  role: 'exclusive' | 'origin' | 'copy' | 'shared'
  /** Whether the message is new only if this row is. */
  decides: boolean
  /** Whether this is the key that a parked message has in its stream. */
  parked?: boolean
}

/** An element of the header leat-deaths. */
interface Death {
  queue: string
  reason: string
  at: string
  count: number
  to?: unknown
}

const row = (text: unknown, role: InboxRow['role'] = 'exclusive'): InboxRow => ({ text: String(text), role, decides: true })
const isText = (value: unknown) => typeof value === 'string' && value !== ''

/** Returns the value of the header leat-recall, if the message is a recalled copy. */
export function markOf(message: Message): string | undefined {
  const mark = message.headers?.['leat-recall']
  return isText(mark) ? String(mark) : undefined
}

/** Resolves to the rows for a business key, or else for a message. Those of a recalled copy decide with its mark. */
export async function rowsOf(message: Message, key?: string): Promise<InboxRow[]> {
  const rows = key ? [row(key)] : await messageRows(message)
  const mark = markOf(message)
  if (!mark) {
    return rows
  }
  const [first, ...others] = rows as [InboxRow, ...InboxRow[]]
  const marked = [first, ...others.filter(({ role }) => role === 'shared')].map(({ text, role }) => row(`${text}#${mark}`, role))
  const unmarked = [first, ...others.filter(({ parked }) => parked)] // these stop the original, should that come later
  return [...unmarked.map((key) => ({ ...key, decides: false })), ...marked]
}

/** Resolves to a message's key, its own id if that is a copy's, and the rows that it shares with other messages. */
async function messageRows(message: Message): Promise<InboxRow[]> {
  const { messageId, originMessageId: origin = messageId, stream, publishedTo, receipt, headers } = message
  const own = origin === messageId ? [] : [row(messageId)]
  if (!stream && !publishedTo) {
    return receipt ? [row(origin, 'origin'), ...own] : [row(messageId)] // unless it is a delivery, its origin may be in any channel
  }
  const channel = stream ?? message.channel
  const inChannel = `${origin}@${channel}`
  if (own.length === 0) {
    return [row(inChannel), row(origin, 'shared')]
  }
  const deaths = deathsOf(headers?.['leat-deaths'])
  const lines = describeDeaths(deaths, channel)
  const shared = markOf(message) || mayHaveComeBack(deaths, channel, publishedTo) ? [row(inChannel, 'shared')] : []
  const parked = headers?.['leat-parked'] as { stream?: unknown; point?: unknown } | undefined
  if (parked && isText(parked.stream) && isText(parked.point) && parked.stream !== channel) {
    if (lines.length === 0) {
      shared.push({ ...row(`${origin}@${parked.stream}`, 'shared'), parked: true })
    }
    lines.push(`parked ${parked.point} ${parked.stream}`)
  }
  if (lines.length === 0) {
    return [row(inChannel, stream ? 'exclusive' : 'copy'), ...own]
  }
  const digest = await crypto.subtle.digest('SHA-256', new TextEncoder().encode(lines.sort().join('\n')))
  return [row(`${inChannel}/${new Uint8Array(digest, 0, 8).toHex()}`), ...own, ...shared]
}

/** Returns the value of leat-deaths, unless a publisher has put something else there. */
function deathsOf(header: unknown): Death[] {
  const isDeath = (death?: Death) =>
    death && [death.queue, death.reason, death.at].every(isText) && Number.isInteger(death.count) && death.count
  return Array.isArray(header) && header.every(isDeath) ? header : []
}

/** Returns a line for each of the deaths that have brought a message to its channel for the first time. */
function describeDeaths(deaths: Death[], channel?: string): string[] {
  const here = deaths.filter(({ queue }) => queue === channel)
  const lastIndex = deaths.findLastIndex(({ queue }) => queue === channel)
  return deaths.flatMap(({ at, count, reason, queue }, n) => {
    // The delay queue that has brought it here may also be in its retry loop.
    const times = n < lastIndex && reason === 'expired' ? 1 : count
    return here.every((death) => at < death.at) ? [`${at} ${times} ${reason} ${queue}`] : []
  })
}

/** Returns whether a message has died in this channel, or a retry loop has led it back to all its subscribers. */
function mayHaveComeBack(deaths: Death[], channel?: string, publishedTo?: string): boolean {
  return deaths.some(
    ({ queue, reason, to }, n) =>
      queue === channel || (n < deaths.length - 1 && reason === 'expired' && to && to === publishedTo),
  )
}
