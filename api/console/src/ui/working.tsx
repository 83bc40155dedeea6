import { useEffect, useState } from 'preact/hooks'
import { type Heartbeat, watchSlowRequests } from '../heartbeats'

/** Shows what the broker is doing while a request takes long. */
export function Working() {
  const [heartbeat, setHeartbeat] = useState<Heartbeat>()
  useEffect(() => watchSlowRequests(setHeartbeat), [])
  if (!heartbeat) {
    return null
  }
  const { step, done = 0, total } = heartbeat
  return (
    <div class="note working" role="status">
      The broker is still {step ?? 'working'}… <progress value={total ? done : undefined} max={total} aria-label="Progress" />
    </div>
  )
}
