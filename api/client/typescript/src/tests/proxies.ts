// What a proxy may do in the broker's place, beyond the shared scenarios.

import assert from 'node:assert/strict'
import { createServer, type RequestListener } from 'node:http'
import { type TestContext, test } from 'node:test'
import { listen, quiet } from './broker.js'

async function proxy(t: TestContext, respond: RequestListener): Promise<string> {
  const server = createServer(respond)
  t.after(() => server.close().closeAllConnections())
  return `http://127.0.0.1:${await listen(server)}`
}

test('a reader that starts behind a page or a redirect waits for the broker, and says why', async (t) => {
  for (const [status, why] of [
    [200, /200 OK, but not as a broker does/],
    [302, /the new address is .*\/maintenance/],
  ] as const) {
    const headers = { 'Content-Type': 'text/html', Location: '/maintenance' }
    const url = await proxy(t, (_, response) => response.writeHead(status, headers).end('Back soon'))
    for (const token of [undefined, 'secret']) {
      const stop = new AbortController()
      const warnings: string[] = []
      const warn = (text: string) => warnings.push(text) === 2 && stop.abort()
      await quiet(url, { token, warn }).consume('jobs', () => {}, { signal: stop.signal })
      assert.match(warnings[1] ?? '', why)
    }
  }
})

test('a read whose connections all break gives up, although other requests succeed meanwhile', async (t) => {
  const healthy = quiet()
  let resets = 0
  const url = await proxy(t, async ({ socket }, response) => {
    await healthy.call('get', '/livez', {})
    ++resets < 500 ? socket.destroy() : response.end()
  })
  await assert.rejects(quiet(url).call('get', '/livez', {}), { code: 'connection_lost' })
})
