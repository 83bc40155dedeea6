import { useEffect, useState } from 'preact/hooks'
import { call, knownLog, type Refusal } from './api'
import { queries } from './live'
import { Field } from './ui/command'
import { Refused } from './ui/page'

/** The login form, with a password or single sign-on. The URL stays the same. */
export function LogIn() {
  const [error, setError] = useState<Refusal>()
  const [issuer, setIssuer] = useState(false)
  useEffect(() => {
    document.title = 'Log in · Leat'
    // With an OIDC issuer, the response is a redirect to it. Without one, it is 404.
    fetch('/v1/session/oidc', { redirect: 'manual' }).then(
      (response) => setIssuer(response.type === 'opaqueredirect'),
      () => {},
    )
  }, [])

  async function submit(event: Event) {
    event.preventDefault()
    const form = new FormData(event.currentTarget as HTMLFormElement)
    const name = String(form.get('name'))
    const secret = String(form.get('secret'))
    const basic = new TextEncoder().encode(`${name}:${secret}`).toBase64()
    try {
      await call('post', '/v1/session', {}, { headers: { Authorization: name ? `Basic ${basic}` : `Bearer ${secret}` } })
      setError(undefined)
      await queries.resetQueries()
    } catch (fault) {
      setError(fault as Refusal)
    }
  }

  const here = location.pathname + location.search
  return (
    <main class="log-in">
      <form onSubmit={submit}>
        <h1>
          <img src={new URL('./icon.svg', import.meta.url).href} alt="" width="32" height="32" /> Leat
        </h1>
        <small>log {knownLog}</small>
        <Field name="Name" hint="Leave it empty to log in with a token.">
          <input name="name" autocomplete="username" autofocus />
        </Field>
        <Field name="Password or token">
          <input name="secret" type="password" autocomplete="current-password" required />
        </Field>
        {error && <Refused error={error} />}
        <button type="submit" class="main">
          Log in
        </button>
        {issuer && (
          <a class="button" href={`/v1/session/oidc?next=${encodeURIComponent(here)}`}>
            Log in with single sign-on
          </a>
        )}
      </form>
    </main>
  )
}
