import { QueryClientProvider } from '@tanstack/preact-query'
import { Suspense } from 'preact/compat'
import { useEffect, useRef, useState } from 'preact/hooks'
import { Link, Route, Router, Switch, useLocation } from 'wouter-preact'
import { useBrowserLocation, useSearch } from 'wouter-preact/use-browser-location'
import { address, call, type Refusal, type Schemas } from './api'
import { queries, useGet } from './live'
import { LogIn } from './log_in'
import { Session, someChannel, useRights } from './rights'
import { ValidAddress } from './ui/address'
import { Dialogs } from './ui/dialog'
import { lazy } from './ui/lazy'
import { LogLabel } from './ui/log_label'
import { Loading, Page, Refused } from './ui/page'
import { Working } from './ui/working'

/** The pages by route, each loaded lazily. */
const pages = {
  '/': lazy(() => import('./pages/overview')),
  '/channels': lazy(() => import('./pages/channels')),
  '/channels/:name': lazy(() => import('./pages/channel')),
  '/dead-letters': lazy(() => import('./pages/dead_letters')),
  '/schedules': lazy(() => import('./pages/schedules')),
  '/messages/:id': lazy(() => import('./pages/message')),
  '/find': lazy(() => import('./pages/find')),
  '/log': lazy(() => import('./pages/log')),
  '/republish': lazy(() => import('./pages/republish')),
  '/audit': lazy(() => import('./pages/audit')),
  '/users': lazy(() => import('./pages/users')),
}

const menu: [keyof typeof pages, string][] = [
  ['/', 'Overview'],
  ['/channels', 'Channels'],
  ['/dead-letters', 'Dead letters'],
  ['/schedules', 'Schedules'],
  ['/find', 'Messages'],
  ['/log', 'Event log'],
  ['/republish', 'Republish'],
  ['/audit', 'Audit'],
  ['/users', 'Users'],
]

/** The router decodes a URL before matching parameters. Double encoding preserves names such as a/b or 100%. */
const encoded = (text: string) => text.replaceAll('%', '%25')

const useEncodedLocation: typeof useBrowserLocation = () => {
  const [path, go] = useBrowserLocation()
  return [encoded(path), go]
}

const useEncodedSearch = () => encoded(useSearch())

function isDecodable(path: string): boolean {
  try {
    decodeURIComponent(path)
    return true
  } catch {
    return false
  }
}

export function App() {
  return (
    <QueryClientProvider client={queries}>
      <Router hook={useEncodedLocation} searchHook={useEncodedSearch}>
        <Dialogs>
          <Door />
        </Dialogs>
      </Router>
    </QueryClientProvider>
  )
}

/** Requires a login, unless the broker has no users. */
function Door() {
  const session = useGet('/v1/session', {})
  if (session.error?.status === 401) {
    return <LogIn />
  }
  if (!session.data) {
    return <main class="log-in">{session.error ? <Refused error={session.error} /> : <Loading />}</main>
  }
  return (
    <Session.Provider value={session.data}>
      <Shell session={session.data} />
    </Session.Provider>
  )
}

function Shell({ session }: { session: Schemas['Session'] }) {
  const [path] = useLocation()
  const may = useRights()
  const offered: Record<string, boolean> = { '/republish': may('recover', someChannel) || may('read'), '/audit': may('read') }
  const menuPath = path.startsWith('/messages/') ? '/find' : path
  const nav = useRef<HTMLElement>(null)
  useEffect(() => {
    // Scroll the current menu item into view, because the menu overflows in a narrow window.
    const here = nav.current?.querySelector<HTMLElement>('[aria-current]')
    nav.current?.scrollTo({ left: (here?.offsetLeft ?? 0) - 40 })
  }, [path])
  useEffect(() => {
    // Scroll to the top after following a link. On Back, the browser restores the scroll position.
    const rise = () => scrollTo(0, 0)
    addEventListener('pushState', rise)
    return () => removeEventListener('pushState', rise)
  }, [])
  return (
    <>
      <a class="skip" href="#main">
        Skip to the page
      </a>
      <header class="bar">
        <Link href="/" class="brand">
          <img src={new URL('./icon.svg', import.meta.url).href} alt="" width="24" height="24" />
          Leat
        </Link>
        <Search />
        <LogLabel every={10} />
        <Person session={session} />
      </header>
      <nav aria-label="Pages" ref={nav}>
        {menu
          .filter(([to]) => offered[to] ?? true)
          .map(([to, name]) => (
            <Link
              key={to}
              href={to}
              aria-current={menuPath === to || (to !== '/' && menuPath.startsWith(`${to}/`)) ? 'page' : undefined}
            >
              {name}
            </Link>
          ))}
      </nav>
      <main id="main" tabIndex={-1}>
        <ValidAddress>
          <Suspense fallback={<Loading />}>
            <Switch location={isDecodable(path) ? path : '/nowhere'}>
              {Object.entries(pages).map(([at, component]) => (
                <Route key={at} path={at} component={component} />
              ))}
              <Route>
                <Page title="There is no such page">
                  <p>
                    The address <code>{path}</code> leads nowhere. <Link href="/">Go to the overview</Link>
                  </p>
                </Page>
              </Route>
            </Switch>
          </Suspense>
        </ValidAddress>
        <Working />
      </main>
    </>
  )
}

/** The message search box on every page. Pressing / focuses it. */
function Search() {
  const [, go] = useLocation()
  const field = useRef<HTMLInputElement>(null)
  useEffect(() => {
    const lead = (event: KeyboardEvent) => {
      if (event.key === '/' && !(event.target as HTMLElement).matches('input, textarea, select')) {
        event.preventDefault()
        field.current?.focus()
      }
    }
    addEventListener('keydown', lead)
    return () => removeEventListener('keydown', lead)
  }, [])
  return (
    <search>
      <form
        onSubmit={(event) => {
          event.preventDefault()
          const text = String(new FormData(event.currentTarget).get('text')).trim()
          if (text) {
            go(address('/find', { query: { text } }))
          }
        }}
      >
        <input
          ref={field}
          type="search"
          name="text"
          aria-label="Find a message"
          placeholder="Find a message: id, key, order number …"
        />
      </form>
    </search>
  )
}

function Person({ session }: { session: Schemas['Session'] }) {
  if (session.user === '') {
    return (
      <Link href="/users" class="person" title="Everybody who reaches the broker may do everything.">
        No users yet
      </Link>
    )
  }
  return (
    <span class="person">
      {session.user} <small>{session.role}</small>
      <LogOut />
    </span>
  )
}

function LogOut() {
  const [error, setError] = useState<Refusal>()
  async function logOut() {
    const fault: Refusal | undefined = await call('delete', '/v1/session', {}).catch((fault) => fault)
    if (fault && fault.status !== 401) {
      setError(fault)
    } else {
      await queries.resetQueries()
    }
  }
  return (
    <>
      <button type="button" onClick={logOut}>
        Log out
      </button>
      {error && <small role="alert">You may still be logged in. {error.message}</small>}
    </>
  )
}
