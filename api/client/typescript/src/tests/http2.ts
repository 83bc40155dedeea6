// An ingress that offers HTTP/2, which Node.js takes by default.

import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { mkdtempDisposable, readFile } from 'node:fs/promises'
import { createSecureServer } from 'node:http2'
import { connect, createServer, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { type TestContext, test } from 'node:test'
import { promisify } from 'node:util'
import { listen } from './broker.js'

const run = promisify(execFile)

/** Starts an ingress that never responds on a connection again once it was asked for the channel "silence" there. */
async function ingress(t: TestContext) {
  const { path: folder, remove } = await mkdtempDisposable(join(tmpdir(), 'leat-ingress-'))
  t.after(remove)
  const [key, cert] = [join(folder, 'key.pem'), join(folder, 'cert.pem')]
  const subject = '-subj /CN=localhost -addext subjectAltName=DNS:localhost,IP:127.0.0.1'
  const command = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes ${subject}`
  await run('openssl', [...command.split(' '), '-keyout', key, '-out', cert])

  const versions: string[] = []
  const silent = new Set<number | undefined>()
  const settings = { enableConnectProtocol: true } // WebSockets over HTTP/2
  const server = createSecureServer({ key: await readFile(key), cert: await readFile(cert), allowHTTP1: true, settings })
  server.on('request', ({ url, socket, httpVersion }, response) => {
    versions.push(httpVersion)
    if (url.endsWith('/silence')) {
      silent.add(socket.remotePort)
    }
    if (!silent.has(socket.remotePort)) {
      response.end('ok')
    }
  })
  server.on('connect', (_, response) => {
    versions.push('2.0')
    response.end()
  })
  t.after(() => server.close())
  const port = await listen(server)

  /** Runs a program that has a client of the ingress as leat, and returns its output. */
  const program = async (setup: string, body: string) => {
    const source = `${setup}
      const { Client } = require('../cjs/index.js')
      const leat = new Client('https://127.0.0.1:${port}', { warn: () => process.exit() })
      const get = (name, signal) => leat.call('get', '/v1/channels/{name}', { path: { name } }, { signal })
      ;(async () => { ${body} })()`
    const options = { cwd: import.meta.dirname, timeout: 60_000, env: { ...process.env, NODE_EXTRA_CA_CERTS: cert } }
    return (await run(process.execPath, ['-e', source], options)).stdout.trim()
  }
  return { port, versions, program }
}

const leaveSilence = `
  await get('q')
  await get('silence', AbortSignal.timeout(500)).catch(() => {})
  console.log(await get('q'))`

test('a call after an aborted one leaves the silent connection', async (t) => {
  const { program } = await ingress(t)
  assert.equal(await program('', leaveSilence), 'ok')
})

test('a WebSocket shares no connection', async (t) => {
  const { program, versions } = await ingress(t)
  await program('', "await leat.consume('q', () => {})")
  assert.deepEqual([...new Set(versions)], ['1.1'])
})

test("the program's own dispatcher or fetch stays in use", async (t) => {
  const { port, program } = await ingress(t)
  let tunnels = 0
  const proxy = createServer((near: Socket) =>
    near.once('data', () => {
      tunnels++
      const far = connect(port, '127.0.0.1')
      near.write('HTTP/1.1 200 OK\r\n\r\n')
      near.on('error', () => far.destroy()).pipe(far)
      far.on('error', () => near.destroy()).pipe(near)
    }),
  )
  t.after(() => proxy.close())
  const address = `http://127.0.0.1:${await listen(proxy)}`
  const agent = `
    const undici = require('undici')
    const dispatcher = new undici.ProxyAgent('${address}')`

  assert.equal(await program(`${agent}; undici.setGlobalDispatcher(dispatcher)`, leaveSilence), 'ok')
  assert.ok(tunnels > 0)

  tunnels = 0
  const wrapper = 'const own = fetch; globalThis.fetch = (url, init) => own(url, { dispatcher, ...init })'
  assert.equal(await program(`${agent}; ${wrapper}`, "console.log(await get('q'))"), 'ok')
  assert.equal(tunnels, 1)

  assert.equal(await program("globalThis.fetch = require('undici').fetch", "console.log(await get('q'))"), 'ok')
})
