// Copies of states, which keep a decision from changing a cache or the application's snapshot.

import type { Snapshot } from './history.js'

/**
 * Throws if a state cannot be copied. A primitive cannot change, and so needs no copy.
 *
 * @param owner is what takes the option clone.
 */
export function requireClone(state: unknown, clone: unknown, owner: string): void {
  if (clone === undefined && Object(state) === state) {
    throw new TypeError(
      `A state that is an object needs a clone function. For plain data, pass clone: structuredClone to ${owner}. ` +
        'If the state has instances of classes, or constants that you compare by identity, pass a function of your own.',
    )
  }
  if (clone !== undefined && typeof clone !== 'function') {
    throw new TypeError('clone must be a function that copies a state.')
  }
}

/** Returns a copy of the application's snapshot, which a decision may change. */
export function isolated<S>(snapshot: Snapshot<S>, clone?: (state: S) => S): Snapshot<S> {
  const { version, basis, state } = snapshot // they may be getters of a class
  return { ...snapshot, version, basis, state: clone ? clone(state) : state }
}
