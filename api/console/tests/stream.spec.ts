import type { Page } from '@playwright/test'
import { type Broker, eventually, expect, expectAccessible, expectFits, phone, test } from './broker'

const stream = async (broker: Broker, name: string, policy = {}) => {
  await broker.api('PUT', `/v1/channels/${name}`, { kind: 'stream', policy })
}

/** Publishes messages with the payloads {"n":from} to {"n":to-1}. */
const publish = (broker: Broker, name: string, from: number, to: number) =>
  broker.publish(
    name,
    ...Array.from({ length: to - from }, (_, i) => ({
      payload: { n: from + i },
      routingKey: `fx.${i % 2 ? 'EURUSD' : 'USDJPY'}`,
      headers: { trace: `t${from + i}` },
    })),
  )

/** Does what the browser does when somebody looks at another tab, or comes back. */
const hide = (page: Page, hidden: boolean) =>
  page.evaluate((hidden) => {
    Object.defineProperty(document, 'hidden', { value: hidden, configurable: true })
    document.dispatchEvent(new Event('visibilitychange'))
  }, hidden)

/** The payloads on the page, from the top. */
const shown = (page: Page) => page.locator('td button code').allTextContents()
const numbers = (from: number, to: number) => Array.from({ length: to - from }, (_, i) => `{"n":${from + i}}`)

test('the tail of a stream goes on, is filtered, opens messages, and loses nothing in a pause', async ({ page, broker }) => {
  await stream(broker, 'tail')
  const [first] = await publish(broker, 'tail', 0, 3)
  await page.goto('/channels/tail')
  await expect.poll(() => shown(page)).toEqual(numbers(0, 3))
  await expect(page.getByText('trace=t2')).toBeVisible()
  await publish(broker, 'tail', 3, 4)
  await expect.poll(() => shown(page)).toEqual(numbers(0, 4))

  await page.getByRole('button', { name: 'Pause' }).click()
  await publish(broker, 'tail', 4, 8)
  await expect(page.getByText('4 more messages')).toBeVisible()
  expect(await shown(page)).toEqual(numbers(0, 4))
  await page.getByRole('button', { name: 'Resume' }).click()
  await expect.poll(() => shown(page)).toEqual(numbers(0, 8))

  // An expanded message stays in place while others arrive.
  await page.getByRole('button', { name: '{"n":0}' }).click()
  const message = page.getByRole('region', { name: `Message ${first}` })
  await expect(message.getByText('"t0"')).toBeVisible()
  await publish(broker, 'tail', 8, 9)
  await expect(page.getByText('1 more message')).toBeVisible()
  await expectAccessible(page)
  await page.getByRole('button', { name: '{"n":0}' }).click()
  await expect.poll(() => shown(page)).toEqual(numbers(0, 9))

  await page.getByLabel('Routing key').fill('*.EURUSD')
  await page.getByLabel('Text').fill('T5')
  await page.getByLabel('Text').press('Enter')
  await expect.poll(() => shown(page)).toEqual(numbers(5, 6))
  await page.reload() // the filter is kept in the URL
  await expect.poll(() => shown(page)).toEqual(numbers(5, 6))
  await page.getByRole('button', { name: '{"n":5}' }).click()
  await page.locator('td section').getByRole('link').click()
  await expect(page).toHaveURL(/\/messages\/\d+$/)
})

test('the tail shows a large batch whole, and says what it has no room for', async ({ page, broker }) => {
  await stream(broker, 'batches')
  await page.goto('/channels/batches')
  await page.getByRole('button', { name: 'Pause' }).click()
  await publish(broker, 'batches', 0, 150)
  await expect(page.getByText('150 more messages')).toBeVisible()
  await page.getByRole('button', { name: 'Resume' }).click()
  await expect.poll(() => shown(page)).toEqual(numbers(0, 150))
  await publish(broker, 'batches', 150, 300)
  await expect.poll(() => shown(page)).toEqual(numbers(0, 300))

  await publish(broker, 'batches', 300, 320)
  await expect.poll(() => shown(page)).toEqual(numbers(20, 320))
  await expect(page.getByText('20 earlier messages are left out')).toBeVisible()
  await page.getByRole('button', { name: 'Read from offset 0' }).click()
  await expect(page.getByRole('button', { name: '{"n":0}', exact: true })).toBeInViewport()
})

test('the past is read page by page, from an offset, a time or the beginning', async ({ page, broker }) => {
  await stream(broker, 'past')
  await publish(broker, 'past', 0, 500)
  await page.goto('/channels/past')
  await expect.poll(() => shown(page)).toEqual(numbers(450, 500))
  await expect(page.getByText('Messages before offset 450 are left out.')).toBeVisible()
  await page.getByLabel('Begin at').selectOption('the beginning')
  await page.getByRole('button', { name: 'Show' }).click()
  await expect(page.getByRole('button', { name: '{"n":0}', exact: true })).toBeInViewport()
  await expect(page.getByText('scroll down to read on')).toBeVisible()
  const before = (await shown(page)).length
  await page.locator('.table.high').evaluate((table) => table.scrollTo(0, table.scrollHeight))
  await expect.poll(async () => (await shown(page)).length).toBeGreaterThan(before)
  await expect(page.getByText('scroll down to read on')).toBeVisible()
  const read = await shown(page)
  expect(read).toEqual(numbers(0, read.length))
  expect(read.length).toBeLessThan(300)
  await page.getByRole('button', { name: 'Go to the end' }).click()
  await expect(page.getByText(`You skipped ${450 - read.length} messages, from offset ${read.length} on.`)).toBeVisible()
  await expect(page.getByRole('button', { name: '{"n":499}' })).toBeVisible()

  await page.getByLabel('Begin at').selectOption('an offset')
  await page.getByRole('spinbutton', { name: 'Offset' }).fill('498')
  await page.getByRole('button', { name: 'Show' }).click()
  await expect.poll(() => shown(page)).toEqual(numbers(498, 500))
  await page.getByLabel('Begin at').selectOption('a time')
  await page.getByRole('button', { name: 'Show' }).click()
  await expect(page.getByRole('button', { name: '{"n":0}', exact: true })).toBeInViewport()
  await page.goBack()
  await expect(page.getByRole('spinbutton', { name: 'Offset' })).toHaveValue('498')
  await expect.poll(() => shown(page)).toEqual(numbers(498, 500))
})

test('a fast stream does not freeze the page, and a hidden page reads nothing', async ({ page, broker }) => {
  test.slow()
  await stream(broker, 'fast')
  const sockets: { closed: boolean }[] = []
  page.on('websocket', (socket) => {
    const state = { closed: false }
    sockets.push(state)
    socket.on('close', () => {
      state.closed = true
    })
  })
  await page.goto('/channels/fast')
  await expect(page.getByText('live', { exact: true })).toBeVisible()
  const flood = (async () => {
    for (let n = 0; n < 20_000; n += 5000) {
      await publish(broker, 'fast', n, n + 5000)
    }
  })()
  // Pause and Resume stay responsive while messages flood in.
  for (let times = 0; times < 3; times++) {
    await page.getByRole('button', { name: 'Pause' }).click()
    await page.getByRole('button', { name: 'Resume' }).click()
  }
  await flood
  // A page that has kept up needs no jump to the end.
  const jump = page.getByRole('button', { name: 'Go to the end' })
  await expect(async () => {
    if (await jump.isVisible()) {
      await jump.click({ timeout: 1000 })
    }
    await expect(page.getByRole('button', { name: '{"n":19999}' })).toBeVisible({ timeout: 1000 })
  }).toPass()
  expect((await shown(page)).length).toBeLessThanOrEqual(300)

  await hide(page, true)
  await expect.poll(() => sockets.every((s) => s.closed)).toBe(true)
  await publish(broker, 'fast', 20_000, 20_001)
  await hide(page, false)
  await expect(page.getByRole('button', { name: '{"n":20000}' })).toBeVisible()
  expect(await shown(page)).toContain('{"n":19999}')
})

test('the tail survives the broker, and says what was trimmed, or deleted and declared again', async ({ page, broker }) => {
  await stream(broker, 'broken')
  await publish(broker, 'broken', 0, 2)
  await page.goto('/channels/broken')
  await expect.poll(() => shown(page)).toEqual(numbers(0, 2))
  await broker.kill()
  await expect(page.getByText('It goes on with offset 2 as soon as it can.')).toBeVisible()
  await broker.restart()
  await publish(broker, 'broken', 2, 4)
  await expect.poll(() => shown(page), { timeout: 60_000 }).toEqual(numbers(0, 4)) // the backoff is up to 45 seconds

  await hide(page, true)
  await publish(broker, 'broken', 4, 400)
  await broker.api('PATCH', '/v1/channels/broken', { policy: { retention: { messages: 2 } } })
  await expect.poll(async () => (await broker.api('GET', '/v1/channels/broken')).stream.first, eventually).toBe(398)
  await hide(page, false)
  await expect(page.getByText(/keeps messages from offset 398 on.* goes on with offset 398/)).toBeVisible()
  await expect(page.getByRole('button', { name: '{"n":399}' })).toBeVisible()

  await broker.api('DELETE', '/v1/channels/broken?force=true')
  await stream(broker, 'broken')
  await publish(broker, 'broken', 1000, 1001)
  await expect(page.getByText(/was deleted and declared again/)).toBeVisible(eventually)
  await expect(page.getByRole('button', { name: '{"n":1000}' })).toBeVisible()
})

test('a start in the trimmed part of a stream warns', async ({ page, broker }) => {
  await stream(broker, 'trimmed')
  await publish(broker, 'trimmed', 0, 2)
  await publish(broker, 'trimmed', 2, 3)
  await broker.api('PUT', '/v1/streams/trimmed/points/late', { from: '1' })
  const { messages } = await broker.api('GET', '/v1/streams/trimmed/messages')
  await broker.api('PATCH', '/v1/channels/trimmed', { policy: { retention: { messages: 1 } } })
  await expect.poll(async () => (await broker.api('GET', '/v1/channels/trimmed')).stream.first, eventually).toBe(2)
  const warning = page.getByText('Retention has removed the messages before offset 2.')
  const afterwards = new Date(Date.parse(messages[1].publishedAt) + 1).toISOString()
  for (const [from, warnings] of Object.entries({ earliest: 1, [messages[1].publishedAt]: 1, [afterwards]: 0, 2: 0 })) {
    await page.goto(`/channels/trimmed?from=${from}`)
    await expect(page.getByRole('heading', { name: 'Messages' })).toBeVisible()
    await expect(warning).toHaveCount(warnings)
  }
  await page.goto('/channels/trimmed?tab=points&point=late')
  await page.getByRole('button', { name: 'Reset' }).click()
  await expect(page.getByRole('dialog')).toContainText('lets the readers go on, without the 1 message that they have lost')
  await page.keyboard.press('Escape')
  await page.getByRole('button', { name: 'Create' }).click()
  await expect(warning).toBeVisible()
  await page.getByRole('dialog').getByLabel('Begin at').selectOption('the end')
  await expect(warning).toBeHidden()
})

test('a link to another stream shows the messages of that one', async ({ page, broker }) => {
  await stream(broker, 'upper')
  await stream(broker, 'lower')
  await publish(broker, 'upper', 0, 2)
  await publish(broker, 'lower', 7, 8)
  await broker.api('PUT', '/v1/links', { source: 'upper', target: 'lower' })
  await page.goto('/channels/upper')
  await expect.poll(() => shown(page)).toEqual(numbers(0, 2))
  await page.getByRole('link', { name: 'Settings' }).click()
  await page.getByRole('link', { name: 'lower', exact: true }).click()
  await expect.poll(() => shown(page)).toEqual(numbers(7, 8))
})

test('a replication point is made, paused, moved with a look at the effect, and deleted', async ({ page, broker }) => {
  await stream(broker, 'points')
  await publish(broker, 'points', 0, 100)
  await page.goto('/channels/points?tab=points')
  await page.getByRole('button', { name: 'Create' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Name').fill('billing.v2')
  await dialog.getByLabel('Partitions').fill('4')
  await dialog.getByLabel('Begin at').selectOption('an offset')
  await dialog.getByRole('spinbutton', { name: 'Offset' }).fill('40')
  await expect(dialog.getByText('{"n":40}')).toBeVisible()
  await expect(dialog.getByText('and 55 more messages')).toBeVisible()
  await dialog.getByRole('button', { name: 'Create' }).click()
  await expect(dialog.getByText('is at offset 40')).toBeVisible()
  await dialog.getByRole('button', { name: 'Close' }).click()

  // A member of the group reads.
  const path = '/v1/streams/points/points/billing.v2'
  const reader = new AbortController()
  const reading = await fetch(`${broker.url}/v1/streams/points/subscribe?point=billing.v2&member=ann`, {
    signal: reader.signal,
    headers: { 'Leat-Client': 'ledger@web-7' },
  })
  expect(reading.status).toBe(200)
  const read = reading.text().catch(() => '') // the garbage collector would end a response that nobody reads
  await page.getByRole('link', { name: 'billing.v2' }).click()
  const detail = page.getByRole('region', { name: 'billing.v2' })
  await expect(detail.getByRole('table', { name: 'Partitions' }).getByText('ann')).toHaveCount(4, eventually)
  await expect(detail.getByRole('table', { name: 'Readers' })).toContainText('ledger@web-7')
  await expect(page.getByRole('row', { name: /billing/ })).toContainText('60')
  await expectAccessible(page)

  const command = async (name: string, said: string | RegExp, fill = async () => {}) => {
    await detail.getByRole('button', { name, exact: true }).click()
    await fill()
    await dialog.getByRole('button', { name, exact: true }).click()
    await expect(dialog.getByText(said)).toBeVisible()
    await expect(dialog.getByRole('button', { name: 'Close' })).toBeFocused()
    await page.keyboard.press('Enter')
    await expect(detail.locator('button:focus')).toHaveCount(1)
  }
  await command('Pause', 'billing.v2 is paused.', () => dialog.getByLabel('Reason').fill('the bank is down'))
  await expect(detail.getByText('the bank is down')).toBeVisible()
  expect((await broker.api('GET', path)).paused).toBe('the bank is down')
  await command('Resume', 'billing.v2 delivers messages again.')
  expect((await broker.api('GET', path)).paused).toBeUndefined()

  await command('Reset', 'The point is at offset 10 now.', async () => {
    await dialog.getByLabel('To').selectOption('the end')
    await expect(dialog.getByText('The readers miss 60 messages.')).toBeVisible()
    await dialog.getByLabel('To').selectOption('an offset')
    await dialog.getByRole('spinbutton', { name: 'Offset' }).fill('10')
    await expect(dialog.getByText('The readers get 30 messages again.')).toBeVisible()
    await expect(dialog.getByText('{"n":10}')).toBeVisible()
    await expectAccessible(page)
  })
  expect((await broker.api('GET', path)).next).toBe(10)
  await command('Reset', 'The point is at offset 100 now.', async () => {
    await dialog.getByLabel('To').selectOption('the end')
    await expect(dialog.getByText('The readers miss 90 messages.')).toBeVisible()
    await expect(dialog.getByRole('button', { name: 'Reset', exact: true })).toBeEnabled() // the cached preview has been renewed
    await publish(broker, 'points', 100, 105) // after the preview, so the readers get them
  })

  reader.abort()
  await read
  await detail.getByRole('button', { name: 'Delete' }).click()
  await dialog.getByRole('button', { name: 'Delete' }).click()
  await expect(page.getByText('A replication point stores the offset of a consumer')).toBeVisible()
  await dialog.getByRole('button', { name: 'Close' }).click()
  await expect(page.getByRole('main')).toBeFocused()
  expect((await broker.api('GET', '/v1/streams/points/points')).points).toEqual([])
})

test('a point is made single-active, and split', async ({ page, broker }) => {
  await stream(broker, 'scales')
  await page.goto('/channels/scales?tab=points&point=totals')
  await page.getByRole('button', { name: 'Create' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Name').fill('totals')
  await dialog.getByLabel('Single-active').check()
  await dialog.getByRole('button', { name: 'Create' }).click()
  await dialog.getByRole('button', { name: 'Close' }).click()
  await expect(page.getByText('One reader is active.')).toBeVisible()

  await page.getByRole('button', { name: 'Scale', exact: true }).click()
  await expect(dialog.getByLabel('Single-active')).toBeChecked()
  await dialog.getByLabel('Partitions').fill('4')
  await dialog.getByRole('button', { name: 'Scale' }).click()
  await dialog.getByRole('button', { name: 'Close' }).click()
  await expect(page.getByRole('table', { name: 'Partitions' }).getByText('nobody')).toHaveCount(4)
})

test('the page of a message in a linked stream leads to its parked copy', async ({ page, broker }) => {
  await stream(broker, 'scans')
  await broker.api('PUT', '/v1/channels/scans.hooks', {})
  await broker.api('PUT', '/v1/channels/scans.parked', {})
  await broker.api('PUT', '/v1/links', { source: 'scans', target: 'scans.hooks' })
  const [scan] = await publish(broker, 'scans', 0, 1)
  const path = '/v1/streams/scans/points/tracking'
  await broker.api('PUT', path, { from: 'earliest' })
  await broker.api('PATCH', path, { maxAttempts: 1, parkIn: 'scans.parked' })
  await broker.api('POST', `${path}/fail`, { offset: 0, reason: 'no such date' })
  await page.goto(`/messages/${scan}`)
  await expect(page.getByText('parked by a replication point')).toBeVisible()
  await expect(page.getByRole('list', { name: 'Lineage' }).getByRole('link')).toHaveText(['scans', 'scans.hooks', 'scans.parked'])
})

test('a point shows its filter, and skips the message at which it has stopped', async ({ page, broker }) => {
  await stream(broker, 'stops')
  await publish(broker, 'stops', 0, 3)
  const path = '/v1/streams/stops/points/billing'
  await broker.api('PUT', path, { from: 'earliest', match: { pattern: '#' } })
  await broker.api('PATCH', path, { maxAttempts: 1 })
  await broker.api('POST', `${path}/fail`, { offset: 0, reason: 'no account' })
  const { messages } = await broker.api('GET', '/v1/streams/stops/messages?from=0')
  await page.goto(`/messages/${messages[0].messageId}`)
  await page.getByText('has not processed it: offset 0 failed: no account').getByRole('link', { name: 'billing' }).click()
  await expect(page.getByText('The point is stopped')).toBeVisible()
  await expect(page.getByText('The readers get only messages with a routing key like #.')).toBeVisible()
  const detail = page.getByRole('region', { name: 'billing' })
  await expect(detail.getByRole('link')).toHaveAttribute('href', `/messages/${messages[0].messageId}`)
  await expect(detail.getByRole('figure', { name: 'Payload' })).toContainText('"n": 0')
  await expectAccessible(page)

  // Somebody else skips the message, and the point stops at the next one, which this dialog was not opened for.
  await page.getByRole('button', { name: 'Skip', exact: true }).click()
  const dialog = page.getByRole('dialog')
  await broker.api('POST', `${path}/skip`, { offset: 0 })
  await broker.api('POST', `${path}/fail`, { offset: 1, reason: 'no currency' })
  await expect(dialog.getByRole('figure', { name: 'Payload' })).toContainText('"n": 1')
  await expect(dialog).toContainText('This has changed since you opened the dialog.')
  await expect(dialog.getByRole('button', { name: 'Skip', exact: true })).toBeDisabled()
  await dialog.getByRole('button', { name: 'Cancel' }).click()

  await page.getByRole('button', { name: 'Skip', exact: true }).click()
  await dialog.getByRole('button', { name: 'Skip', exact: true }).click()
  await expect(dialog.getByText('Offset 1 is skipped')).toBeVisible()
  await dialog.getByRole('button', { name: 'Close' }).click()
  await expect(page.getByRole('button', { name: 'Skip', exact: true })).toHaveCount(0)
  await expect(detail.locator('.actions')).toBeFocused() // where the button was
  expect((await broker.api('GET', path)).next).toBe(2)

  await page.goto('/log?channel=stops')
  const stop = page.getByRole('row').filter({ hasText: 'offset 1 failed: no currency' })
  await expect(stop.first()).not.toContainText('no currency: no currency')
})

test('a point shows why it retries, and skips that message', async ({ page, broker }) => {
  await stream(broker, 'retries')
  await publish(broker, 'retries', 0, 1)
  const path = '/v1/streams/retries/points/totals'
  await broker.api('PUT', path, { from: 'earliest', partitions: 2 })
  await broker.api('POST', `${path}/fail`, { offset: 0, reason: 'no <b>account' })
  await page.goto('/channels/retries?tab=points&point=totals')
  await expect(page.getByRole('cell', { name: 'retrying offset 0' })).toBeVisible()
  await expect(page.getByText(/The next try is due at .* Attempt 1 of 5 failed: no <b>account/)).toBeVisible()
  await expectAccessible(page)
  await page.getByRole('button', { name: 'Skip', exact: true }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Skip', exact: true }).click()
  await expect(page.getByText('retrying offset 0')).toHaveCount(0)
})

test('the tail of a stream fits a phone, also with an open message', async ({ page, broker }) => {
  await stream(broker, 'narrow')
  await publish(broker, 'narrow', 0, 8)
  await broker.publish('narrow', { payload: { text: 'long'.repeat(100) }, routingKey: 'key'.repeat(60) })
  await page.setViewportSize(phone)
  await page.goto('/channels/narrow')
  const last = page.getByRole('button', { name: 'longlong' })
  await expect(last).toBeVisible()
  await expectFits(page)
  await last.click()
  await expect(page.getByRole('region', { name: /^Message \d/ })).toBeVisible()
  await expectFits(page)
})

test('a rewind says that a projector needs more than that', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/rewound', { kind: 'stream' })
  await broker.publish('rewound', { payload: 1 })
  await broker.api('PUT', '/v1/streams/rewound/points/revenue', { from: 'latest' })
  await page.goto('/channels/rewound?tab=points&point=revenue')
  await page.getByRole('button', { name: 'Reset' }).click()
  const dialog = page.getByRole('dialog')
  await expect(dialog).toContainText("delete from leat_offsets where stream = 'rewound' and point = 'revenue'")
  await dialog.getByRole('combobox').selectOption('the end')
  await expect(dialog).not.toContainText('projector')
})

test('a reset counts only the messages that pass the filter', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/tenths', { kind: 'stream' })
  await broker.publish('tenths', ...Array.from({ length: 100 }, (_, n) => ({ routingKey: `k${n % 10}`, payload: n })))
  await broker.api('PUT', '/v1/streams/tenths/points/threes', { from: 'latest', match: { type: 'exact', pattern: 'k3' } })
  await page.goto('/channels/tenths?tab=points&point=threes')
  await page.getByRole('button', { name: 'Reset' }).click()
  const dialog = page.getByRole('dialog')
  await expect(dialog).toContainText('The readers get 10 messages again.')
  await expect(dialog.locator('td:first-child')).toHaveText(['3', '13', '23', '33', '43'])
})
