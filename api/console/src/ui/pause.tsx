import type { ComponentChildren } from 'preact'
import { Command, Field } from './command'
import { Response } from './page'
import { differsIn } from './preview'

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
      fields={{ reason: '' }}
      preview={() => ({
        key: name,
        ask: async (signal) => (await get(signal)) ?? '',
        outgrows: differsIn((reason: string) => reason),
      })}
      overtaken={({ preview: { data } }) => data !== undefined && !data !== !paused}
      run={async ({ values }) => {
        await set(paused ? '' : values.reason.trim())
        return paused ? resumed : `${name} is paused.`
      }}
    >
      {({ preview, field }) => (
        <>
          <p>{children}</p>
          <Response of={preview}>{(reason) => reason && <p>The reason for the pause: {reason}</p>}</Response>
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
