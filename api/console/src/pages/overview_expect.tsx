import { useState } from 'preact/hooks'
import { call, type Schemas } from '../api'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Command, Field } from '../ui/command'
import { Snippets } from '../ui/copy'
import { Note, Response } from '../ui/page'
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
      run={async (_progress, _signal, shown) => {
        const current = await call('get', '/v1/channels/{name}', { path })
        const policy = patchFor(alert, String(shown.get('wait') ?? '').trim(), current)
        await call('patch', '/v1/channels/{name}', { path, body: { policy } })
        return 'This state is expected now.'
      }}
    >
      <Choice problem={problem} managed={managed} />
    </Command>
  )
}

function Choice({ problem: { channel, alert, paused }, managed }: { problem: Problem; managed: boolean }) {
  const current = useGet('/v1/channels/{name}', { path: { name: channel } })
  const [wait, setWait] = useState('')
  return (
    <>
      {aboutWaiting.includes(alert) && (
        <Field name="Messages may wait for" hint="Such as 10m or 25h. Leave it empty if they may wait for any time.">
          <input name="wait" autocomplete="off" onInput={(e) => setWait(e.currentTarget.value.trim())} />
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
        <Response of={current}>
          {(current) => {
            const { expectedWait, expectedAlerts = [] } = patchFor(alert, wait, current)
            const line = expectedWait ? `expectedWait: ${expectedWait}` : `expectedAlerts: [${expectedAlerts.join(', ')}]`
            return (
              <>
                <Note kind="warn">
                  A configuration file manages this channel, and applying it again undoes a change made here. Add this line to the
                  channel's <code>policy</code> in the file.
                </Note>
                <Snippets of={{ YAML: line }} />
              </>
            )
          }}
        </Response>
      )}
    </>
  )
}
