import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { Command, Field } from './command'

/** Pauses a queue, a point or a schedule, for a reason that everybody can read, or resumes it. */
export function Pause({
  name,
  paused,
  allowed,
  set,
  resumed = `${name} delivers messages again.`,
  children,
}: {
  name: string
  /** The reason, if it is paused. */
  paused?: string
  allowed: boolean
  set: (reason: string) => Promise<unknown>
  /** What to report after a resume. */
  resumed?: string
  /** What the command will do. */
  children: ComponentChildren
}) {
  const [reason, setReason] = useState('')
  const label = paused ? 'Resume' : 'Pause'
  return (
    <Command
      label={label}
      allowed={allowed}
      title={`${label} ${name}`}
      run={async () => {
        await set(paused ? '' : reason)
        return paused ? resumed : `${name} is paused.`
      }}
    >
      <p>{children}</p>
      {!paused && (
        <Field name="Reason" hint="Everybody who wonders can read it.">
          <input
            required
            maxLength={255}
            placeholder="the bank is down"
            value={reason}
            onInput={(e) => setReason(e.currentTarget.value)}
          />
        </Field>
      )}
    </Command>
  )
}
