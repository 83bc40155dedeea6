import type { Schemas } from '../api'
import { Destination, WhyForwarded } from '../ui/forwarded'
import { Ago, ChannelLink, hasWaited, MessageLink, verbOf } from '../ui/value'

type Member = Schemas['LineageMessage']

interface ForwardProps {
  of: Schemas['Forwarded']
  queue: string
  at?: string
  /** The messages that the forward has created. */
  copies: Member[]
}

/** Says why a queue has forwarded a message, where it went, and who has returned it since. */
export function Forward({ of: forwarded, queue, at, copies }: ForwardProps) {
  const ago = at && <Ago at={at} />
  const to = <Destination of={forwarded} />
  const [only] = copies.length === 1 ? copies : []
  const as = only && (
    <>
      , as message <MessageLink id={only.messageId} />
    </>
  )
  if (hasWaited(forwarded)) {
    return (
      <>
        Its wait in <ChannelLink name={queue} /> ended {ago}, and it went on to {to}
        {as}.
      </>
    )
  }
  const returned = copies.find((copy) => copy.returned)?.returned
  return (
    <>
      It failed in <ChannelLink name={queue} /> {ago}: <WhyForwarded of={forwarded} />
      <br />
      The queue forwarded it to {to}
      {as}
      {forwarded.outcome === 'retrying' ? ', to retry it later.' : '.'}{' '}
      {forwarded.outcome === 'returned' && (
        <>
          {returned?.by ?? 'Somebody'} {verbOf(returned)} it from there {returned && <Ago at={returned.at} />}. Its lineage shows
          what became of it.
        </>
      )}
    </>
  )
}

/** Says who has returned a message, from where, and to where. */
export function Return({ of, as }: { of: Schemas['Returned']; as?: Member }) {
  const { by, at, from, to } = of
  return (
    <>
      {by ?? 'Somebody'} {verbOf(of)} it from {from ? <ChannelLink name={from} /> : 'an error queue'} to{' '}
      {to ? <ChannelLink name={to} /> : 'another queue'} <Ago at={at} />
      {as && (
        <>
          , as message <MessageLink id={as.messageId} />
        </>
      )}
      .
    </>
  )
}

/** Says how a message has come to its queue, if a failure or a return has brought it there. */
export function Arrival({ of: { cause, returned }, parent }: { of: Member; parent?: Member }) {
  if (cause === 'redrive' && returned) {
    return (
      <p>
        <Return of={returned} />
      </p>
    )
  }
  if (cause !== 'deadLetter' || !parent?.forwarded || hasWaited(parent.forwarded)) {
    return null
  }
  return (
    <p>
      It is here because message <MessageLink id={parent.messageId} /> failed in <ChannelLink name={parent.channel} />:{' '}
      <WhyForwarded of={parent.forwarded} />
    </p>
  )
}
