// In Node.js, fetch and WebSocket use HTTP/2 if a proxy offers it. An aborted request then leaves its connection in
// use, even if that has gone silent. With HTTP/1, the next request gets a new one.
//
// Only a dispatcher can choose the protocol, and Node.js has no API to get one. So this module takes the global dispatcher from
// where undici keeps it, and changes nothing if anything is not as expected. So the client stays on HTTP/2 behind a wrapper of
// fetch that copies its options, with a global agent that has its own connect, and after undici's install().

type Dispatch = (options: object, handler: object) => boolean

interface Dispatcher {
  dispatch: Dispatch
  compose?: (interceptor: (next: Dispatch) => Dispatch) => Dispatcher
  isMockActive?: boolean
}

/** The client compiles without the types of Node.js. */
interface Runtime {
  process?: { versions?: { undici?: string } }
  [name: symbol]: Dispatcher | undefined
}

const runtime = globalThis as unknown as Runtime

/** Node.js 26 has undici 8. Later versions close a connection that does not respond to their pings. */
const isAffected = runtime.process?.versions?.undici?.startsWith('8.') ?? false

const currentDispatcher = Symbol.for('undici.globalDispatcher.2')

/** Returns the program's global dispatcher, such as its proxy agent, limited to HTTP/1. It returns nothing if the default will do. */
export function http1Dispatcher(url: string): object | undefined {
  if (!isAffected || !/^(https|wss):/.test(url)) {
    return undefined
  }
  void globalThis.Headers // makes Node.js load undici, which sets the global dispatcher
  const shared = runtime[currentDispatcher]
  return shared?.isMockActive ? undefined : shared?.compose?.(withoutHttp2)
}

function withoutHttp2(next: Dispatch): Dispatch {
  return (options, handler) => next({ ...options, allowH2: false }, handler)
}

/** Returns options with which fetch uses HTTP/1, unless they have a dispatcher of their own. */
export function overHttp1(url: string, init: RequestInit & { dispatcher?: object }): RequestInit {
  const dispatcher = init.dispatcher ? undefined : http1Dispatcher(url)
  // The property is not enumerable, so that it cannot replace the dispatcher of a wrapper around fetch that copies the options.
  return dispatcher ? Object.defineProperty({ ...init }, 'dispatcher', { value: dispatcher, writable: true }) : init
}
