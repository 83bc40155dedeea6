import { useState } from 'preact/hooks'
import { call, type Schemas } from '../api'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Command, Field } from '../ui/command'
import { Snippets } from '../ui/copy'
import { Note, Response } from '../ui/page'
import type { Problem } from './overview_problems'

/** The alerts that the same state raises sooner or later. They are marked together, or the row would come back. */
const companions: Record<string, string[]> = {
  LeatNoConsumers: ['LeatMessagesWait'],
  LeatNoReaders: ['LeatStreamLag'],
  LeatAttemptsFail: ['LeatMessagesKeepFailing'],
  LeatMessagesExpire: ['LeatMessagesDropped'],
}

/** The alerts that expectedWait governs. */
const aboutWaiting = ['LeatNoConsumers', 'LeatMessagesWait', 'LeatNoReaders', 'LeatStreamLag']

const alertsFor = (alert: string) => [alert, ...(companions[alert] ?? [])]

function patchFor(alert: string, wait: string, { policy }: Schemas['Channel']): Schemas['PolicyPatch'] {
  return wait
    ? { expectedWait: wait }
    : { expectedAlerts: [...new Set([...(policy?.expectedAlerts ?? []), ...alertsFor(alert)])] }
}

/** Declares a problem normal for its channel. managed says that a configuration file lists the channel. */
export function MarkExpected({ problem: { channel, alert }, managed }: { problem: Problem; managed: boolean }) {
  const may = useRights()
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
      <Choice channel={channel} alert={alert} managed={managed} />
    </Command>
  )
}

function Choice({ channel, alert, managed }: { channel: string; alert: string; managed: boolean }) {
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
          ? `The alerts about waiting messages will fire only after ${wait}.`
          : `${alertsFor(alert).join(' and ')} will no longer fire for this channel.`}{' '}
        That holds here, in <code>leat doctor</code> and in Prometheus. The state stays visible under Expected.
      </p>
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
