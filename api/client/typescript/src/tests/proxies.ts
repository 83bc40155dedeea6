// What a proxy may do in the broker's place, beyond the shared scenarios.

import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { createServer, type RequestListener } from 'node:http'
import { connect, createServer as createTcpServer } from 'node:net'
import { type TestContext, test } from 'node:test'
import { promisify } from 'node:util'
import { broker, listen, quiet } from './broker.js'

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

const behindProxy = (url: string) => `
const leat = new (require('../cjs/index.js').Client)('${url}', { warn: (text) => process.exit(console.error(text) ?? 1) })
const stop = new AbortController()
leat.publish('proxied', 'arrived').then(() =>
  leat.consume('proxied', ({ payload }) => stop.abort(console.log(payload)), { signal: stop.signal }))
`

test("Node.js's own setting, or undici's global dispatcher, leads requests and WebSockets through a proxy", async (t) => {
  await quiet().declare('proxied')
  const unserved = createTcpServer((socket) => socket.destroy())
  const url = `http://127.0.0.1:${await listen(unserved)}`
  const server = createTcpServer((near) => {
    near.once('data', (first) => {
      const far = connect(broker.port, '127.0.0.1')
      first.toString().startsWith('CONNECT ') ? near.write('HTTP/1.1 200 OK\r\n\r\n') : far.write(first)
      near.on('error', () => far.destroy()).pipe(far)
      far.on('error', () => near.destroy()).pipe(near)
    })
  })
  t.after(() => [unserved.close(), server.close()])
  const proxy = `http://127.0.0.1:${await listen(server)}`
  const options = { cwd: import.meta.dirname, env: { ...process.env, http_proxy: proxy, no_proxy: '', NO_PROXY: '' } }
  const withUndici = "const undici = require('undici'); undici.setGlobalDispatcher(new undici.EnvHttpProxyAgent())"
  for (const flags of [
    ['--use-env-proxy', '-e', behindProxy(url)],
    ['-e', withUndici + behindProxy(url)],
  ]) {
    const { stdout } = await promisify(execFile)(process.execPath, flags, options)
    assert.equal(stdout, 'arrived\n')
  }
})

test('plain HTTP to a TLS port is explained', async (t) => {
  const url = await proxy(t, (_, response) => response.writeHead(400).end())
  await assert.rejects(quiet(url).publish('q', 1), { status: 400, message: /begin its URL with https/ })
})

test("a proxy's size limit is named", async (t) => {
  const url = await proxy(t, (_, response) => response.writeHead(413).end())
  await assert.rejects(quiet(url).publish('q', 1), { status: 413, uncertain: false, message: /size limit of a proxy/ })
})
