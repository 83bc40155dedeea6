// People edit addresses, and programs write them. So the times and numbers in an address are checked before any page reads them.

import type { ComponentChildren } from 'preact'
import { Link, useSearchParams } from 'wouter-preact'
import { Note, Page } from './page'

interface Kind {
  wanted: string
  accepts: (text: string) => boolean
}

/** Date.parse alone accepts "-1" and February 30, and reads a time without a zone differently from the broker. */
function isTime(text: string): boolean {
  const day = /^([1-9]\d{3}-\d\d-\d\d)(T([01]\d|2[0-3]):\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:\d\d))?$/.exec(text)?.[1]
  return !!day && !Number.isNaN(Date.parse(text)) && new Date(day).toISOString().startsWith(day)
}

const isWhole = (text: string): boolean => /^\d+$/.test(text) && Number.isSafeInteger(Number(text))

const time: Kind = { wanted: 'a time such as 2026-01-02T15:04:05Z or 2026-01-02', accepts: isTime }
const whole: Kind = { wanted: 'a whole number such as 42', accepts: isWhole }
const wholes: Kind = { wanted: 'whole numbers such as 12, 15', accepts: (text) => (text.match(/[^\s,]+/g) ?? []).every(isWhole) }
const amount: Kind = { wanted: 'a number below ten million, such as 2.5', accepts: (text) => /^\d{1,7}(\.\d+)?$/.test(text) }

/** A parameter has the same kind on every page. */
const kinds: Record<string, Kind> = {
  asOf: time,
  since: time,
  until: time,
  event: whole,
  like: whole,
  messageId: whole,
  to: whole,
  undo: whole,
  version: whole,
  ids: wholes,
  hours: amount,
  rate: amount,
}

/** Shows its children only if the address is valid. Otherwise it says what is wrong with it. */
export function ValidAddress({ children }: { children: ComponentChildren }) {
  const [query] = useSearchParams()
  const faults = Object.entries(kinds).flatMap(([name, { wanted, accepts }]) =>
    query.getAll(name).flatMap((text) => (text === '' || accepts(text) ? [] : { name, wanted, text })),
  )
  if (faults.length === 0) {
    return <>{children}</>
  }
  const rest = new URLSearchParams([...query].filter(([name]) => !faults.some((fault) => fault.name === name)))
  return (
    <Page title="The address is not valid">
      <Note kind="bad">
        {faults.map(({ name, wanted, text }) => (
          <p key={`${name}=${text}`}>
            <code>{name}</code> must be {wanted}, not <code>{text}</code>.
            {kinds[name] === time && text.includes(' ') && ' In an address, write + as %2B.'}
          </p>
        ))}
      </Note>
      <Link replace href={`?${rest}`}>
        Open the page without {faults.length === 1 ? 'it' : 'them'}
      </Link>
    </Page>
  )
}
