// What the logged-in user may do, so that the console offers nothing that the broker would refuse. The broker alone
// enforces rights (api/access/rights.go). tests/rights.spec.ts compares the two.

import { createContext } from 'preact'
import { useContext } from 'preact/hooks'
import type { Schemas } from './api'

type Right = 'configure' | 'publish' | 'consume' | 'cancel' | 'recover' | 'read' | 'operate'

export const Session = createContext<Schemas['Session']>({ user: '', role: 'application', permissions: [] })

/** Reports whether a pattern matches a name. * is one word between dots, and # is any number of words. */
export function matches(pattern: string, name: string): boolean {
  const words = name.split('.')
  let reached = [true, ...words.map(() => false)] // whether the pattern so far matches the first n words
  for (const part of pattern.split('.')) {
    const before = reached
    reached = before.map((_, n) =>
      part === '#' ? before.slice(0, n + 1).includes(true) : !!before[n - 1] && (part === '*' || part === words[n - 1]),
    )
  }
  return !!reached.at(-1)
}

/** The channel for a command whose dialog asks for one: a right on any channel is enough to offer it. */
export const someChannel = Symbol()

type Where = string | typeof someChannel

/** Reports whether a user has a right on a channel. Without a channel, the right has to hold for all of them. */
export function hasRight({ role, permissions }: Schemas['Session'], right: Right, channel?: Where): boolean {
  if (role === 'admin' || role === 'operator' || (role === 'auditor' && right === 'read')) {
    return true
  }
  const enough = right === 'cancel' ? ['cancel', 'recover'] : [right]
  return permissions
    .filter(({ rights }) => rights.some((given) => enough.includes(given)))
    .some(({ channels }) => channel === someChannel || (channel ? matches(channels, channel) : channels === '#'))
}

/** Returns hasRight for the logged-in user. */
export function useRights(): (right: Right, channel?: Where) => boolean {
  const session = useContext(Session)
  return (right, channel) => hasRight(session, right, channel)
}
