import { LeatError, noResponse, refused } from './error.js'
import { exchange } from './exchange.js'
import { describe } from './failure.js'
import { http1Dispatcher } from './http1.js'
import { parse, parseMessages, stringify } from './json.js'
import { abortable } from './pauses.js'
import type { Input, Method, Output, PathOf } from './types.js'

export interface ClientOptions {
  /** For a broker that has users. A function is called for each request and connection. */
  token?: string | (() => string | Promise<string>)
  /** Returns a ticket for each new WebSocket, for a page that may not have a token. By default, the token gets the tickets. */
  ticket?: () => string | Promise<string>
  /** The name of this program in the log. Default: its network address. */
  name?: string
  /** Receives non-fatal errors, such as lost connections and handler failures. Default: console.warn. */
  warn?: (text: string, cause?: unknown) => void
  /**
   * Whether integers beyond Number.MAX_SAFE_INTEGER arrive as bigints, in payloads, headers and the results of call. false rounds
   * them to numbers. Default: true.
   */
  bigints?: boolean
  /** false keeps the message of a handler from becoming the cause of what the handler publishes. */
  autoCause?: boolean
  /**
   * In Node.js, a dispatcher for all requests and WebSockets. It has to come from the major version of the package undici in
   * process.versions.undici. Create it with allowH2: false, or requests can stay on an HTTP/2 connection that has gone silent.
   * The proxy in HTTP_PROXY or HTTPS_PROXY needs none: run node with --use-env-proxy.
   */
  dispatcher?: object
}

interface Sending {
  body?: string | Blob
  signal?: AbortSignal
  headers?: Record<string, string>
  /** Whether the response contains messages, whose payloads must keep their exact JSON text. */
  messages?: boolean
  redirect?: 'manual'
  /** The token, if the caller has already asked for it. */
  token?: string
}

/** The HTTP requests and WebSocket addresses of a client. */
export class Transport {
  private readonly base: string

  /** @internal */
  readonly options: ClientOptions

  /** @param url such as http://127.0.0.1:8080 */
  constructor(url: string, options: ClientOptions = {}) {
    this.options = options
    const { protocol, username, password, origin, pathname } = new URL(url)
    if (!/^https?:$/.test(protocol) || username || password) {
      throw new TypeError('The URL must be like http://127.0.0.1:8080. A token belongs in the options.')
    }
    this.base = origin + pathname.replace(/\/$/, '')
  }

  /** Calls any operation of the HTTP API, once: call('get', '/v1/channels/{name}', { path: { name: 'orders' } }). */
  call<M extends Method, P extends PathOf<M>>(
    method: M,
    path: P,
    input: Input<P, M>,
    options: { signal?: AbortSignal } = {},
  ): Promise<Output<P, M>> {
    const body = input.body === undefined ? undefined : stringify(input.body)
    return this.send(method, path, input, { body, ...options })
  }

  /** @internal */
  async send<T>(method: string, path: string, input: Address, { headers, messages, token, ...options }: Sending): Promise<T> {
    const { name, dispatcher, bigints } = this.options
    token ??= await this.token()
    let url = this.base
    let response: Response | undefined
    let text: string
    try {
      url = this.address(path, input)
      response = await exchange(url, {
        method: method.toUpperCase(),
        headers: {
          ...headers,
          ...(name && { 'Leat-Client': name }),
          ...(token && { Authorization: `Bearer ${token}` }),
          ...(options.body !== undefined && { 'Content-Type': 'application/json' }),
        },
        ...(dispatcher && { dispatcher }),
        ...options,
      })
      text = await response.text()
    } catch (error) {
      const aborted = options.signal?.aborted && options.signal.reason?.name !== 'TimeoutError'
      throw aborted || error instanceof LeatError ? error : noResponse(error, !!response)
    }
    const type = response.headers.get('Content-Type') ?? ''
    const log = response.headers.get('Leat-Log') ?? undefined
    // A web page with the status 200 is a proxy's, such as its login form.
    if (!response.ok || (type.startsWith('text/html') && !log)) {
      throw refused(response, text, url)
    }
    try {
      return stamped(
        messages
          ? parseMessages<T>(text, bigints)
          : type.startsWith('application/json')
            ? (parse(text, bigints) as T)
            : (text as T),
        log,
        messages,
      )
    } catch {
      throw refused(response, text, url)
    }
  }

  /** @internal Opens a WebSocket. Browsers cannot set headers for it, so its address has a ticket. */
  async socket(path: string, input: Address, signal: AbortSignal): Promise<WebSocket> {
    const { ticket: own, token, name } = this.options
    const ticket = own ? (await credential('ticket', own, signal)) || undefined : token && (await this.ticket(signal))
    const address = this.address(path, { ...input, query: { ...input.query, ticket } }).replace('http', 'ws')
    const dispatcher = this.options.dispatcher ?? http1Dispatcher(address)
    if (name) {
      try {
        return new WebSocket(address, { headers: { 'Leat-Client': name }, ...(dispatcher && { dispatcher }) } as never)
      } catch {
        // A browser takes the options for an invalid subprotocol. The broker then names the client by its address.
      }
    }
    return dispatcher ? new WebSocket(address, { dispatcher } as never) : new WebSocket(address)
  }

  /** @internal */
  private async ticket(signal: AbortSignal): Promise<string> {
    const token = await credential('token', () => this.token(), signal)
    return (await this.send<{ ticket: string }>('post', '/v1/tickets', {}, { signal, token })).ticket
  }

  /** @internal Throws unless a broker responds at the URL itself. A WebSocket follows no redirect, so neither does this. */
  async probe(signal: AbortSignal): Promise<void> {
    const token = await credential('token', () => this.token(), signal)
    await this.send('get', '/livez', {}, { signal, token, redirect: 'manual' })
  }

  /** @internal Whether another client has the same broker and credentials. */
  sameAs(other: Transport): boolean {
    const { token, ticket } = this.options
    return this.base === other.base && token === other.options.token && ticket === other.options.ticket
  }

  /** @internal */
  warn(text: string, cause?: unknown): void {
    const { warn = console.warn } = this.options
    try {
      cause === undefined ? warn(`leat: ${text}`) : warn(`leat: ${text}`, cause)
    } catch {
      // Drop the warning if logging it fails: a handler may have thrown a value that cannot be printed.
    }
  }

  private token(): string | undefined | Promise<string> {
    const { token } = this.options
    return typeof token === 'function' ? token() : token
  }

  private address(path: string, { path: parts = {}, query = {} }: Address): string {
    const filled = path.replace(/\{(\w+)\}/g, (_, name: string) => encodeURIComponent(String(parts[name])))
    const parameters = Object.entries(query)
      .flatMap(([name, value]) => (Array.isArray(value) ? value : [value]).map((one) => [name, one]))
      .filter(([, value]) => value !== undefined)
    return `${this.base}${filled}${parameters.length > 0 ? `?${new URLSearchParams(parameters)}` : ''}`
  }
}

/** @internal What a load needs of a client. */
export type Sender = Pick<Transport, 'send' | 'options'>

/** @internal Returns a sender whose requests end when the signal aborts. */
export function withSignal(client: Transport, signal?: AbortSignal): Sender {
  return {
    options: client.options,
    send: (method, path, input, sending) => client.send(method, path, input, { ...sending, signal }),
  }
}

/** @internal The failures of connections whose token function lacks its secret, and has thrown their cause. */
export const withoutToken = new WeakSet<LeatError>()

/** Whether an error comes from a missing file, module or name. Any other may come from an outage of the token's issuer. */
function lacksSecret(error: unknown, depth = 0): boolean {
  const { name, code, syscall, cause } = Object(error)
  const missing = /^(ENOENT|EACCES|EISDIR|ENOTDIR|(ERR_)?MODULE_NOT_FOUND)$/.test(code) && syscall !== 'connect'
  return missing || name === 'ReferenceError' || (!!cause && depth < 10 && lacksSecret(cause, depth + 1))
}

/** Gets a token or ticket for a connection. Its issuer may be down for a while, so any failure is temporary. */
async function credential(kind: string, get: () => string | undefined | Promise<string>, signal: AbortSignal): Promise<string> {
  try {
    return (await abortable(Promise.resolve().then(get), signal)) ?? ''
  } catch (cause) {
    const detail = `The ${kind} function failed: ${describe(cause).reason}`
    const error = new LeatError('connection_lost', detail, { retryable: true, cause })
    if (kind === 'token' && lacksSecret(cause)) {
      withoutToken.add(error)
    }
    throw error
  }
}

/** The path and query parameters of a URL. */
export interface Address {
  path?: Record<string, unknown>
  query?: Record<string, unknown>
}

/** Gives each delivery of a response or frame its log, which the broker says only once. With all, stream messages get it too. */
export function stamped<T>(result: T, log?: string, all = false): T {
  const { deliveries, messages } = (result ?? {}) as { deliveries?: unknown; messages?: unknown }
  const list = deliveries ?? (all && messages)
  for (const message of log && Array.isArray(list) ? list : []) {
    message.log = log
  }
  return result
}
