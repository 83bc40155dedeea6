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

export function messagesOf<T>(batch: Held<T>[]): Delivery<T>[] {
  return batch.map(({ message }) => message)
}
