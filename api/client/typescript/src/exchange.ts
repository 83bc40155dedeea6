// One HTTP request, across redirects and stale connections.

import { endedByPeer, LeatError, reasonCode, targetOf } from './error.js'
import { overHttp1 } from './http1.js'

/** dispatcher is an option of fetch in Node.js. */
type Init = RequestInit & { method: string; headers: Record<string, string>; dispatcher?: object }

const maxRedirects = 20 // as in fetch

/** An estimate of the idle connections in the pool of fetch: each response leaves one, and each request takes one. */
let idle = 0

/** Like fetch, but no redirect changes the method, and a read outlasts stale connections. */
export function exchange(url: string, init: Init): Promise<Response> {
  return init.method === 'GET' || init.method === 'HEAD' ? read(url, init) : write(url, init)
}

async function attempt(url: string, init: Init): Promise<Response> {
  idle = Math.max(idle - 1, 0)
  const response = await fetch(url, overHttp1(url, init))
  idle++
  return response
}

/**
 * After a process was frozen, all its idle connections may be dead. fetch cannot be asked for a new one, so this uses them up,
 * and tries twice more for those that the rest of the program has left.
 */
async function read(url: string, init: Init): Promise<Response> {
  for (let left = idle + 2; ; left--) {
    try {
      return await attempt(url, init)
    } catch (error) {
      if (init.signal?.aborted || !endedByPeer.test(reasonCode(error)) || left === 0) {
        throw error
      }
    }
  }
}

/** Follows the redirects at which fetch would keep the method, and returns the response of any other. */
async function write(url: string, init: Init): Promise<Response> {
  for (let left = maxRedirects; ; left--) {
    const response = await attempt(url, { ...init, redirect: 'manual' })
    const { status, type } = response
    const keepsMethod = status === 307 || status === 308 || ((status === 301 || status === 302) && init.method !== 'POST')
    const next = type === 'opaqueredirect' ? await hiddenTarget(url, init) : keepsMethod && targetOf(response, url)
    if (!next || left === 0) {
      return response
    }
    await response.body?.cancel()
    if (new URL(next).origin !== new URL(url).origin) {
      const { Authorization: _, ...headers } = init.headers
      init = { ...init, headers }
    }
    url = next
  }
}

/** A browser reveals neither the status nor the address of a redirect, but it says where a HEAD request ends. */
async function hiddenTarget(url: string, init: Init): Promise<string> {
  const response = await fetch(url, { ...init, method: 'HEAD', body: undefined }).catch(() => init.signal?.throwIfAborted())
  if (!response?.redirected) {
    throw new LeatError('unexpected_answer', `${new URL(url).host} responded with a redirect, whose address the browser hides`)
  }
  return response.url
}
