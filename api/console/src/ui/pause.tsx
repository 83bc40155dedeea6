import type { ComponentChildren } from 'preact'
import { Command, Field } from './command'
import { Overtaken } from './dialog'

/** Pauses a queue, a point or a schedule, for a reason that everybody can read, or resumes it. */
export function Pause({
  name,
  paused,
  allowed,
  get,
  set,
  resumed = `${name} delivers messages again.`,
  children,
}: {
  name: string
  /** The reason, if it is paused. */
  paused?: string
  allowed: boolean
  /** Fetches the reason. */
  get: (signal: AbortSignal) => Promise<string | undefined>
  set: (reason: string) => Promise<unknown>
  /** What to report after a resume. */
  resumed?: string
  /** What the command will do. */
  children: ComponentChildren
}) {
  const label = paused ? 'Resume' : 'Pause'
  return (
    <Command
      label={label}
      allowed={allowed}
      title={`${label} ${name}`}
      load={get}
      fields={{ reason: '' }}
      run={async ({ values }) => {
        await set(paused ? '' : values.reason.trim())
        return paused ? resumed : `${name} is paused.`
      }}
    >
      {({ current, field }) => (
        <>
          <p>{children}</p>
          {!current !== !paused && <Overtaken />}
          {!paused && (
            <Field name="Reason" hint="Everybody who wonders can read it.">
              <input
                required
                maxLength={255}
                placeholder="the bank is down"
                pattern=".*\S.*"
                title="A reason needs more than spaces."
                {...field('reason')}
              />
            </Field>
          )}
        </>
      )}
    </Command>
  )
}
