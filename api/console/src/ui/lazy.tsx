import type { FunctionComponent } from 'preact'
import { lazy as plainLazy } from 'preact/compat'
import { useEffect } from 'preact/hooks'
import { useGet } from '../live'
import { Note } from './page'

/** Loads a component when it is first shown. If its script cannot be loaded, as during a restart or after an upgrade, it says so. */
export function lazy<P>(load: () => Promise<{ default: FunctionComponent<P> }>): FunctionComponent<P> {
  return plainLazy(() => load().catch(() => ({ default: Unloaded as FunctionComponent<P> })))
}

/** Reloads the page once the broker responds. Importing the script again would not help, since browsers remember the failure. */
function Unloaded() {
  const { isSuccess, isFetchedAfterMount } = useGet('/livez', {}, { every: 2 })
  const responds = isSuccess && isFetchedAfterMount
  useEffect(() => {
    // A script that is missing for good must not cause a loop, and a reload must not interrupt a command.
    const recently = Date.now() - Number(sessionStorage.getItem('reloadedAt')) < 60_000
    if (responds && !recently && !document.querySelector('dialog[open]')) {
      sessionStorage.setItem('reloadedAt', String(Date.now()))
      location.reload()
    }
  }, [responds])
  return (
    <Note kind="bad">
      This part of the console could not be loaded.{' '}
      {responds ? (
        <button type="button" onClick={() => location.reload()}>
          Reload the page
        </button>
      ) : (
        'Waiting for the broker…'
      )}
    </Note>
  )
}
