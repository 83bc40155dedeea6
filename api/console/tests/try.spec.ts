import { execFileSync } from 'node:child_process'
import { mkdtempDisposable, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Locator, Page } from '@playwright/test'
import { type Broker, expect, expectAccessible, test } from './broker'

// Values that break naive quoting.
const nasty = `it's "so" $HOME \`id\` \\n %s <script>alert(1)</script> مرحبا 👩‍👩‍👧`
const payload = `{\n  "text": ${JSON.stringify(`${nasty}\n-- '; drop`)},\n  "big": 12345678901234567890, "one": 1.0\n}`
const headers = { trace: nasty, retries: 3 }

const root = join(import.meta.dirname, '../../..')

test.slow() // Go may have to compile the client first

const languages = ['curl', 'leat', 'SQL', 'Go', 'Python', 'TypeScript'] as const

/** Runs the page's code snippet for a language, and returns its output. */
async function run(broker: Broker, section: Locator, language: (typeof languages)[number]): Promise<string> {
  await section.getByRole('button', { name: language, exact: true }).click()
  const input = (await section.locator('.snippets pre').textContent()) as string
  const env = {
    ...process.env,
    PATH: `${root}/bin:${process.env.PATH}`,
    FORCE_COLOR: '0',
    PYTHONPATH: join(root, 'api/client/python'),
  }
  const paste = (program: string, ...args: string[]) => execFileSync(program, args, { input, env, cwd: root, encoding: 'utf8' })
  switch (language) {
    case 'SQL':
      return paste('psql', JSON.parse(await broker.leat('status', '-o', 'json')).databaseUrl, '-XAtq', '-v', 'ON_ERROR_STOP=1')
    case 'Go':
      expect(paste('gofmt')).toBe(input)
      return withFile('main.go', input, async (file) => paste('go', 'run', file))
    case 'Python':
      return paste(execFileSync(join(root, '.ci/python'), { encoding: 'utf8' }).trim(), '-')
    case 'TypeScript':
      return withFile('main.ts', input, async (file) => paste('node', await bundle(file)))
    default:
      return paste('sh')
  }
}

async function withFile(name: string, text: string, use: (file: string) => Promise<string>): Promise<string> {
  await using folder = await mkdtempDisposable(join(tmpdir(), 'leat-line-'))
  await writeFile(join(folder.path, name), text)
  return await use(join(folder.path, name))
}

/** Makes one file for Node.js of a program and the source of the TypeScript client. */
async function bundle(file: string): Promise<string> {
  const outDir = join(file, '../out')
  const { build } = await import('vite') // imported lazily, so that only this test loads it
  await build({
    configFile: false,
    logLevel: 'error',
    resolve: { alias: { 'leat-client': join(root, 'api/client/typescript/src/index.ts') } },
    build: { ssr: file, outDir, target: 'node26', rolldownOptions: { output: { entryFileNames: 'main.mjs' } } },
  })
  return join(outDir, 'main.mjs')
}

async function openTry(page: Page, channel: string) {
  await page.goto(`/channels/${channel}?tab=try`)
  return {
    publish: page.getByRole('region', { name: 'Publish a message' }),
    take: page.getByRole('region', { name: 'Poll' }),
  }
}

test('a message is published by hand, and the lines beside it publish the same', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/try.publish', {})
  const { publish } = await openTry(page, 'try.publish')
  for (const [text, fault] of [
    ['{"order":', ': it ends too early.'],
    ['{\n"order":[1,]}', ' (line 2): remove the comma before the ] in column 12.'],
    ['{order:1}', ': unexpected "o" in column 2; expected a name in double quotes.'],
    ['\n  {order:1}', ' (line 2): unexpected "o" in column 4; expected a name in double quotes.'],
    ['{"a":{},"b":"ü" "c"}', ': unexpected "\\"" in column 17; expected a comma or }.'],
  ] as const) {
    await publish.getByLabel('Payload').fill(text)
    await expect(publish.getByText(`This is not JSON${fault}`)).toBeVisible()
  }
  await publish.getByLabel('Payload').fill(`${payload}\n`)
  await publish.getByLabel('Routing key').fill(nasty)
  await publish.getByLabel('Headers').fill(JSON.stringify(headers))
  await publish.getByLabel('Priority').fill('7')
  await publish.getByLabel('Delay').fill('1h30m')
  await publish.getByLabel('TTL').fill('2d')
  await publish.getByLabel('Dedup ID').fill(nasty)
  await publish.getByRole('button', { name: 'Publish' }).click()
  const id = await publish.getByRole('status').getByRole('link').textContent()
  await expect(publish.getByText('comes in 1h30m')).toBeVisible()
  await expectAccessible(page)

  const message = await broker.api('GET', `/v1/messages/${id}`)
  expect(message).toMatchObject({ state: 'delayed', routingKey: nasty, priority: 7, headers })
  expect(await broker.leat('message', `${id}`, '-o', 'json')).toContain(JSON.stringify(nasty).slice(1, -1))
  expect(Date.parse(message.expiresAt) - Date.parse(message.dueAt)).toBeGreaterThan(46 * 3600_000)

  // The curl snippet reuses the dedup id, so it gets the same message id only if it sends identical content.
  expect(await run(broker, publish, 'curl')).toContain(`"messageId":${id}`)
  for (const language of languages) {
    await publish.getByLabel('Dedup ID').fill(nasty + language)
    await run(broker, publish, language)
  }
  const { messages } = await broker.api('GET', '/v1/queues/try.publish/messages')
  expect(messages).toHaveLength(1 + languages.length)
  for (const m of messages) {
    const { messageId, originMessageId, publishedAt, dueAt, expiresAt, ...same } = m
    expect(message).toMatchObject(same)
    // Measure from each message's own publish time, because a snippet may take minutes to compile.
    const minutes = (at: string) => Math.round((Date.parse(at) - Date.parse(publishedAt)) / 60_000)
    expect([minutes(dueAt), minutes(expiresAt)]).toEqual([90, 48 * 60])
  }
  const { dedupId } = (await broker.api('GET', `/v1/messages/${messages[3].messageId}/history`)).events[0].data
  expect(dedupId).toBe(`${nasty}SQL`)

  // Snippets show a JSON payload as a native literal, such as a Python dict, if the client would encode that literal to
  // the same bytes.
  await publish.getByLabel('Payload').fill('{"paid":true,"note":null,"lines":[1.5,"true, a:b"]}')
  await publish.getByLabel('Dedup ID').fill('as a value')
  const printed = await run(broker, publish, 'Python')
  await expect(publish.locator('.snippets pre')).toContainText('{"paid": True, "note": None, "lines": [1.5, "true, a:b"]}')
  expect(await run(broker, publish, 'TypeScript')).toBe(printed)
  expect(await run(broker, publish, 'curl')).toContain(`"messageId":${printed.trim()}`)
})

test('a text goes through an exchange, and the page says where it went', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/try.exchange', { kind: 'exchange', type: 'fanout' })
  for (const [name, spec] of [
    ['try.a', {}],
    ['try.b', { kind: 'stream' }],
  ] as const) {
    await broker.api('PUT', `/v1/channels/${name}`, spec)
    await broker.api('PUT', '/v1/links', { source: 'try.exchange', target: name })
  }
  const { publish } = await openTry(page, 'try.exchange')
  await publish.getByLabel('Content type').fill('text/plain')
  const texts = [nasty, '-v', '-', '@/etc/passwd', '\\x4142', ' two\nlines\n', 'long '.repeat(40_000)]
  for (const [n, text] of texts.entries()) {
    await publish.getByLabel('Payload').fill(text)
    await publish.getByRole('button', { name: 'Publish' }).click()
    // Until the message is stored, the status may still belong to the previous payload.
    await expect.poll(async () => (await broker.api('GET', '/v1/channels/try.b')).stream.end).toBe(4 * n + 1)
    await expect(publish.getByRole('status')).toContainText('Links copied it to try.a, try.b.')
    for (const language of languages.slice(0, 3)) {
      await run(broker, publish, language)
    }
  }
  const { messages } = await broker.api('GET', '/v1/streams/try.b/messages')
  const got = messages.map((m: { payloadBase64: string }) => Buffer.from(m.payloadBase64, 'base64').toString())
  expect(got).toEqual(texts.flatMap((text) => [text, text, text, text]))
})

test('a double click publishes once, a lost response is no failure, and a polled message waits', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/try.once', {})
  const { publish, take } = await openTry(page, 'try.once')
  await publish.getByRole('button', { name: 'Publish' }).dblclick({ delay: 100 })
  await expect(publish.getByRole('status')).toContainText('is published')
  await page.route('**/try.once/messages', (route) => route.fetch().then(() => route.abort()))
  await publish.getByRole('button', { name: 'Publish' }).click()
  await expect(publish.getByRole('alert')).toContainText('The outcome is unknown.')
  await expect(publish.getByRole('status')).toBeEmpty()
  expect((await broker.api('GET', '/v1/channels/try.once')).counts.ready).toBe(2)

  await take.getByRole('button', { name: 'Poll one message' }).click()
  await take.getByRole('link').click()
  await page.goBack()
  await page.reload()
  await expect(take.getByRole('figure', { name: 'Payload' })).toContainText('4711')
  await take.getByRole('button', { name: 'Settle' }).click()
  await expect(take.getByText('is acked')).toBeVisible()
  await page.reload()
  await expect(take.getByRole('button', { name: 'Poll one message' })).toBeVisible()
})

test('a message is taken by hand, and settled in every way', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/try.take', { policy: { retry: { baseDelay: '1h', maxDelay: '1h' } } })
  const { take } = await openTry(page, 'try.take')
  await take.getByRole('button', { name: 'Poll one message' }).click()
  await expect(take.getByText('No message is ready.')).toBeVisible()

  const ways = [
    ['ack', 'acked', 'curl'],
    ['release', 'ready', 'SQL'],
    ['retry', 'delayed', 'leat'],
    ['deadLetter', 'dead', 'Go'],
    ['retry', 'delayed', 'Python'],
    ['deadLetter', 'dead', 'TypeScript'],
  ] as const
  for (const [way, state, language] of ways) {
    const [byHand, byLine] = await broker.publish('try.take', { payload: 1, routingKey: nasty }, { payload: 2, routingKey: way })
    const choose = async (key: string) => {
      await take.getByLabel('Routing key').fill(key)
      await take.getByRole('button', { name: 'Poll one message' }).click()
      await expect(take.getByText(/^4 min \d+ s$/)).toBeVisible()
      await take.getByLabel('What to do').selectOption(way)
      if (state === 'delayed' || state === 'dead') {
        await take.getByLabel('Reason').fill(nasty)
      }
    }
    await choose(nasty)
    await take.getByRole('button', { name: 'Settle' }).click()
    await expect(take.getByText(`Message ${byHand} `)).toBeVisible()
    await choose(way)
    await run(broker, take, language)
    for (const id of [byHand, byLine]) {
      const message = await broker.api('GET', `/v1/messages/${id}`)
      expect(message, way).toMatchObject(state === 'dead' ? { state, detail: nasty } : { state })
    }
    // Settling an already settled message in a different way changes nothing, and the page says so.
    await take.getByLabel('What to do').selectOption(way === 'ack' ? 'release' : 'ack')
    await take.getByRole('button', { name: 'Settle' }).click()
    await expect(take.getByText('The message was already')).toBeVisible()
    await expect(take.getByRole('button', { name: 'Poll one message' })).toBeVisible()
    await broker.api('POST', '/v1/queues/try.take/purge')
  }

  // The snippets for receiving a message work too.
  await take.getByLabel('Routing key').fill(nasty)
  for (const language of languages) {
    const [id] = await broker.publish('try.take', { payload: { n: language }, routingKey: nasty })
    expect(await run(broker, take, language), language).toContain(`:${id}`)
  }
  await expectAccessible(page)
})
