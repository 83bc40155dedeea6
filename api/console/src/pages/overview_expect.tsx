import { call, type Schemas } from '../api'
import { useRights } from '../rights'
import { Command, Field } from '../ui/command'
import { Snippets } from '../ui/copy'
import type { Form } from '../ui/form'
import { Note } from '../ui/page'
import type { Problem } from './overview_problems'
import { PointWait } from './point_wait'

/** The alerts that the same state raises sooner or later. They are marked together, or the row would come back. */
const companions: Record<string, string[]> = {
  LeatNoConsumers: ['LeatMessagesWait'],
  LeatAttemptsFail: ['LeatMessagesKeepFailing'],
  LeatMessagesExpire: ['LeatMessagesDropped'],
}

/** The alerts that a queue's expectedWait governs. */
const aboutWaiting = ['LeatNoConsumers', 'LeatMessagesWait']

/** What a channel's setting covers, where the row names only a part of that. */
const scopes: Record<string, string> = {
  LeatPointStopped: 'any point of this stream',
  LeatReaderLostMessages: 'any point of this stream',
  LeatScheduleExpired: 'any schedule of this queue',
  LeatScheduleBlocked: 'any schedule of this queue',
}

const alertsFor = (alert: string) => [alert, ...(companions[alert] ?? [])]

function patchFor(alert: string, wait: string, { policy }: Schemas['Channel']): Schemas['PolicyPatch'] {
  return wait
    ? { expectedWait: wait }
    : { expectedAlerts: [...new Set([...(policy?.expectedAlerts ?? []), ...alertsFor(alert)])] }
}

/** Declares a problem normal for its channel or point. managed says that a configuration file lists the channel. */
export function MarkExpected({ problem, managed }: { problem: Problem; managed: boolean }) {
  const may = useRights()
  const { channel, alert, laggingPoint } = problem
  if (laggingPoint !== undefined) {
    return <PointWait key={laggingPoint} label="Mark as expected" stream={channel} point={laggingPoint} />
  }
  const path = { name: channel }
  return (
    <Command
      allowed={may('configure', channel)}
      label="Mark as expected"
      title={`Expect ${alert} in ${channel}`}
      load={(signal) => call('get', '/v1/channels/{name}', { path }, { signal })}
      fields={{ wait: '' }}
      run={async ({ values }) => {
        // The list of alerts is replaced as a whole, and may have grown while the dialog was open.
        const current = await call('get', '/v1/channels/{name}', { path })
        const policy = patchFor(alert, values.wait.trim(), current)
        await call('patch', '/v1/channels/{name}', { path, body: { policy } })
        return 'This state is expected now.'
      }}
    >
      {(form) => <Choice problem={problem} managed={managed} form={form} />}
    </Command>
  )
}

function Choice({
  problem: { alert, paused },
  managed,
  form,
}: {
  problem: Problem
  managed: boolean
  form: Form<{ wait: string }, Schemas['Channel']>
}) {
  const wait = form.values.wait.trim()
  const { expectedWait, expectedAlerts = [] } = patchFor(alert, wait, form.current)
  const line = expectedWait ? `expectedWait: ${expectedWait}` : `expectedAlerts: [${expectedAlerts.join(', ')}]`
  return (
    <>
      {aboutWaiting.includes(alert) && (
        <Field name="Messages may wait for" hint="Such as 10m or 25h. Leave it empty if they may wait for any time.">
          <input {...form.field('wait')} autocomplete="off" />
        </Field>
      )}
      <p>
        {wait
          ? `${aboutWaiting.join(' and ')} will fire for this channel only after ${wait}.`
          : `${alertsFor(alert).join(' and ')} will no longer fire for ${scopes[alert] ?? 'this channel'}, however bad it gets.`}{' '}
        That holds here, in <code>leat doctor</code> and in Prometheus, until you change it in the channel's settings. The state
        stays visible under Expected.
      </p>
      {paused && (
        <Note kind="warn">
          The setting does not end with the pause. Remove it when you resume the queue, or it will hide consumers that fall
          behind.
        </Note>
      )}
      {managed && (
        <>
          <Note kind="warn">
            A configuration file manages this channel, and applying it again undoes a change made here. Add this line to the
            channel's <code>policy</code> in the file.
          </Note>
          <Snippets of={{ YAML: line }} />
        </>
      )}
    </>
  )
}
