import { knownLog } from '../api'
import { useGet } from '../live'

/** Says which log the console shows, and whether its database is a copy. */
export function LogLabel({ every }: { every?: number }) {
  const { data: log, error } = useGet('/v1/log/identity', {}, { every })
  return (
    <span class="log-label">
      {log?.name && <strong>{log.name}</strong>}
      <small>log {log?.id ?? knownLog}</small>
      {log?.copy && <strong class="alarm">This database is a copy</strong>}
      {error?.code === 'wrong_log' && <strong class="alarm">This address serves another log now. Reload the page.</strong>}
    </span>
  )
}
