import { knownLog } from '../api'
import { useFault, useGet } from '../live'

/** Says which log the console shows, whether its database is a copy, and whether its broker responds. */
export function LogLabel({ every }: { every?: number }) {
  const identity = useGet('/v1/log/identity', {}, { every })
  const log = identity.data
  const error = useFault(identity)
  return (
    <span class="log-label">
      {log?.name && <strong>{log.name}</strong>}
      <small>log {log?.id ?? knownLog}</small>
      {log?.copy && <strong class="alarm">This database is a copy</strong>}
      {error?.status === 0 && <strong class="alarm">No contact with the broker</strong>}
      {error?.status === 401 && (
        <button type="button" onClick={() => location.reload()}>
          Log in again
        </button>
      )}
      {error?.code === 'wrong_log' && <strong class="alarm">This address serves another log now. Reload the page.</strong>}
    </span>
  )
}
