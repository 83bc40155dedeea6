import assert from 'node:assert/strict'
import { execFileSync, spawn } from 'node:child_process'
import { mkdtemp, readFile, rm } from 'node:fs/promises'
import { createServer, request } from 'node:http'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { broker, listen, quiet } from './broker.js'

// These tests come last: from now on, the broker has a user.
let token = ''

test('a token opens requests and connections', async () => {
  const early = quiet(broker.url, { token: 'not needed yet' })
  await early.declare('secret')
  await early.publish('secret', 1)
  const stop = new AbortController()
  await early.consume('secret', () => stop.abort(), { signal: stop.signal })

  token = await broker.leat('user', 'create', 'ann', '--role', 'admin', '--token')
  const leat = quiet(broker.url, { token: async () => token, name: 'shop' })
  await leat.publish('secret', 2)
  const again = new AbortController()
  await leat.consume('secret', () => again.abort(), { signal: again.signal })
  const { events } = await leat.call('get', '/v1/events', { query: { channel: 'secret', kind: 'message.acked', order: 'desc' } })
  assert.equal(events[0]?.actor, 'ann/shop')
  for (const wrong of [quiet(), quiet(broker.url, { token: 'wrong' })]) {
    await assert.rejects(wrong.publish('secret', 1), { code: 'unauthenticated', retryable: false })
    await assert.rejects(
      wrong.consume('secret', () => {}),
      { code: 'unauthenticated' },
    )
  }
})

const browser = ['chromium', 'chromium-browser', 'google-chrome'].find((name) => {
  try {
    return execFileSync('sh', ['-c', `command -v ${name}`])
  } catch {
    return false
  }
})

// The test page calls the broker through its own origin, which acts as a proxy. It also subscribes to the broker
// directly, cross-origin, with a ticket (a single-use credential).
const page = (token: string, url: string) => `<!doctype html><script type="module">
import { Client } from '/dist/index.js'
const got = []
try {
  const leat = new Client(location.origin, { token: '${token}' })
  await leat.declare('pages', { kind: 'stream' })
  await leat.declare('clicks')
  await Promise.all([leat.publish('clicks', 'click'), leat.publish('pages', 'one'), leat.publish('pages', 'two')])
  const stop = new AbortController()
  await leat.consume('clicks', ({ payload }) => { got.push(payload); stop.abort() }, { signal: stop.signal })
  const elsewhere = new Client('${url}', { ticket: async () => (await fetch('/ticket')).text() })
  for await (const { payload } of elsewhere.subscribe('pages', { from: 'earliest' })) {
    got.push(payload)
    if (payload === 'two') break
  }
  await elsewhere.call('get', '/v1/status', {}).catch(({ code }) => got.push(code))

  for (const status of [301, 307]) {
    got.push((await new Client(location.origin + '/moved/' + status, { token: '${token}' }).publish('pages', status)).offset)
  }
  let fired = false
  for await (const { offset } of leat.subscribe('pages', { from: 'earliest' })) {
    if (offset === 0) setTimeout(() => { fired = true })
    for (const end = performance.now() + 25; performance.now() < end; );
    if (offset === 3) break
    if (offset === 2) got.push(fired)
  }
} catch (error) {
  got.push(String(error))
}
await fetch('/got', { method: 'POST', body: JSON.stringify(got) })
</script>`

const skip = !browser && process.env.CI !== 'true' && 'NOT CHECKED: there is no browser'

test('a page publishes, consumes and subscribes', { skip }, async () => {
  assert(browser, 'there is no browser')
  const { promise: got, resolve: done } = Promise.withResolvers<string>()
  const server = createServer(async (question, response) => {
    const { url = '', method, headers } = question
    if (url === '/') {
      response.setHeader('Content-Type', 'text/html').end(page(token, broker.url))
    } else if (/^\/dist\/[\w/-]+\.js$/.test(url)) {
      response.setHeader('Content-Type', 'text/javascript').end(await readFile(join(import.meta.dirname, '../..', url)))
    } else if (url.startsWith('/moved/')) {
      response.writeHead(Number(url.slice(7, 10)), { Location: url.slice(10) }).end()
    } else if (url === '/ticket') {
      response.end((await quiet(broker.url, { token }).call('post', '/v1/tickets', {})).ticket)
    } else if (url === '/got') {
      done((await question.toArray()).join(''))
      response.end()
    } else {
      const passed = request({ port: broker.port, path: url, method, headers }, (from) => {
        response.writeHead(from.statusCode ?? 0, from.headers)
        from.pipe(response)
      })
      question.pipe(passed)
    }
  })
  server.on('upgrade', ({ url, rawHeaders }, near) => {
    const far = connect(broker.port, '127.0.0.1')
    const headers = rawHeaders.map((text, i) => (i % 2 ? `${text}\r\n` : `${text}: `))
    far.write(`GET ${url} HTTP/1.1\r\n${headers.join('')}\r\n`)
    near.pipe(far).pipe(near)
    near.on('error', () => far.destroy())
    far.on('error', () => near.destroy())
  })
  const port = await listen(server)
  const profile = await mkdtemp(join(tmpdir(), 'leat-browser-'))
  const flags = ['--headless', '--disable-gpu', '--no-first-run', '--disable-background-networking', '--disable-component-update']
  const root = process.getuid?.() === 0 ? ['--no-sandbox'] : []
  const running = spawn(browser as string, [...flags, ...root, `--user-data-dir=${profile}`, `http://localhost:${port}`], {
    stdio: 'ignore', // a pipe that nobody reads stops the browser when it is full
  })
  const ended = new Promise((resolve) => running.once('exit', resolve))
  try {
    const result = await Promise.race([got, ended.then(() => undefined)])
    assert(result, `the browser ended early, with ${running.exitCode ?? running.signalCode}`)
    assert.deepEqual(JSON.parse(result), ['click', 'one', 'two', 'connection_lost', 2, 3, true])
  } finally {
    running.kill()
    await ended
    server.closeAllConnections()
    server.close()
    await rm(profile, { recursive: true, force: true, maxRetries: 20 }) // retry: the browser's child processes may still be writing
  }
})
