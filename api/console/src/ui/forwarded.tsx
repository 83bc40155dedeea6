// Messages that their queue has forwarded to its dead-letter target, and those that an operator has returned from there.

import { Link } from 'wouter-preact'
import { address, type Schemas } from '../api'
import { ChannelLinks, channelPath, Why } from './value'

type Forwarded = Schemas['Forwarded']

/** Where a forwarded message went. The API leaves out the channels that the user may not read. */
export function Destination({ of: { to = [], outcome } }: { of: Forwarded }) {
  if (to.length > 0) {
    return <ChannelLinks names={to} />
  }
  return <>{outcome === 'failed' || outcome === 'returned' ? 'an error queue' : 'another channel'}</>
}

/** Why a forwarded message became a dead letter. */
export function WhyForwarded({ of: { error, reason } }: { of: Forwarded }) {
  return <Why of={{ detail: error, reason }} />
}

/** The channel to which a queue moves its dead letters. There is none if it keeps them. */
export const errorQueueOf = (policy?: Schemas['Policy']): string | undefined =>
  (policy && !policy.deadLetterKeep && policy.deadLetterTo) || undefined

/** The list of a queue's messages, where those of an error queue say why they have failed. */
export const messagesPath = (queue: string) => address(channelPath(queue), { query: { tab: 'messages' } })

/** Says where the dead letters of a queue wait that it has not kept. It belongs beside an empty list of them. */
export function ErrorQueues({ names = [] }: { names?: string[] }) {
  return names.length === 0 ? null : (
    <>
      The queue has forwarded failed messages to{' '}
      {names.map((name, i) => (
        <span key={name}>
          {i > 0 && ', '}
          <Link href={messagesPath(name)} class="name">
            {name}
          </Link>
        </span>
      ))}
      . You can return them from there.
    </>
  )
}
