// A delivery that a consumer has received and not yet settled.

import type { Delivery } from './consumer.js'

/** A message that this connection has, and has not settled. */
export interface Held<T> {
  message: Delivery<T>
  received: number
  /**
   * When the lease may end, by the wall clock, which goes on while a machine is suspended. From then on no handler begins, unless
   * the broker confirms an extension. So a wrong clock costs only that round trip.
   */
  until: number
  /** Aborts the message's handler when the lease is lost. */
  lost?: AbortController
}

export function deliveryOf(receipt: string): string {
  return receipt.slice(0, receipt.indexOf(':'))
}

/** Reads a duration such as 1m30s. */
export function milliseconds(duration: string): number {
  const units: Record<string, number> = { h: 3_600_000, m: 60_000, s: 1000, ms: 1, µs: 1e-3, ns: 1e-6 }
  return [...duration.matchAll(/([\d.]+)([a-zµ]+)/g)].reduce((sum, [, n, unit]) => sum + Number(n) * (units[unit ?? ''] ?? 0), 0)
}
