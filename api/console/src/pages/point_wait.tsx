import { call } from '../api'
import { useRights } from '../rights'
import { Command, Field } from '../ui/command'

interface Props {
  label: string
  stream: string
  point: string
}

/** Sets the expectedWait of one replication point. */
export function PointWait({ label, stream, point }: Props) {
  const may = useRights()
  const path = { name: stream, point }
  const sees = may('read', stream) || may('consume', stream)
  return (
    <Command
      allowed={may('configure', stream)}
      label={label}
      title={`Expect messages to wait for ${point}`}
      load={async (signal) =>
        sees ? (await call('get', '/v1/streams/{name}/points/{point}', { path }, { signal })).expectedWait : undefined
      }
      fields={(wait) => ({ wait: wait ?? '' })}
      edits
      run={async ({ values }) => {
        const body = { expectedWait: values.wait.trim() }
        const { expectedWait } = await call('patch', '/v1/streams/{name}/points/{point}', { path, body })
        return expectedWait
          ? `Messages may wait ${body.expectedWait} for ${point} now.`
          : `The stream's setting applies to ${point} now.`
      }}
    >
      {({ values: { wait }, field }) => (
        <>
          <Field name="Messages may wait for" hint="Such as 10m or 25h. With 0s, the stream's setting applies.">
            <input {...field('wait')} required autocomplete="off" />
          </Field>
          <p>
            LeatNoReaders and LeatStreamLag will fire for {point} only after this time, whether or not it is paused. That lasts
            until you change it on the point's page. The other points of the stream keep their alerts, and no reader is
            disconnected.
          </p>
          <p>
            If a configuration file lists this point, add <code>expectedWait: {wait || '…'}</code> to its entry. Otherwise,
            applying the file again undoes this change.
          </p>
        </>
      )}
    </Command>
  )
}
