import { useState } from 'preact/hooks'
import { call } from '../api'
import { useRights } from '../rights'
import { Command, Field } from '../ui/command'

interface Props {
  label: string
  stream: string
  point: string
  current?: string
}

/** Sets the expectedWait of one replication point. */
export function PointWait({ label, stream, point, current }: Props) {
  const may = useRights()
  return (
    <Command
      allowed={may('configure', stream)}
      label={label}
      title={`Expect messages to wait for ${point}`}
      run={async (_progress, _signal, shown) => {
        const body = { expectedWait: String(shown.get('wait')).trim() }
        const { expectedWait } = await call('patch', '/v1/streams/{name}/points/{point}', { path: { name: stream, point }, body })
        return expectedWait
          ? `Messages may wait ${body.expectedWait} for ${point} now.`
          : `The stream's setting applies to ${point} now.`
      }}
    >
      <Choice point={point} current={current} />
    </Command>
  )
}

function Choice({ point, current = '' }: Pick<Props, 'point' | 'current'>) {
  const [wait, setWait] = useState(current)
  return (
    <>
      <Field name="Messages may wait for" hint="Such as 10m or 25h. With 0s, the stream's setting applies.">
        <input name="wait" required autocomplete="off" value={wait} onInput={(e) => setWait(e.currentTarget.value)} />
      </Field>
      <p>
        LeatNoReaders and LeatStreamLag will fire for {point} only after this time, whether or not it is paused. That lasts until
        you change it on the point's page. The other points of the stream keep their alerts, and no reader is disconnected.
      </p>
      <p>
        If a configuration file lists this point, add <code>expectedWait: {wait || '…'}</code> to its entry. Otherwise, applying
        the file again undoes this change.
      </p>
    </>
  )
}
