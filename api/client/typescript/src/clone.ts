// Copies of the snapshots that an application keeps itself.

import { type Warn, withDefaultCopy } from './compat_sharing.js'

/** Calls a function with a copy of a snapshot, so that it cannot change the application's. clone copies the state. */
export async function withCopy<T extends object, S, R>(
  snapshot: T,
  use: (copy: T) => R | Promise<R>,
  clone?: (state: S) => S,
  warn?: Warn,
): Promise<R> {
  const { version, basis, state } = Object(snapshot) // they may be getters of a class
  return clone ? use({ ...snapshot, version, basis, state: clone(state) }) : withDefaultCopy(snapshot, use, warn)
}
