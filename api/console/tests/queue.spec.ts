import { cellsOf, eventually, expect, expectAccessible, expectFits, hold, phone, test } from './broker'

test('a queue now: what it holds, who works on it, and the commands', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/now.orders', { mode: 'fifo', policy: { limit: { messages: 10 } } })
  await broker.publish('now.orders', ...['a', 'b', 'c', 'd'].map((routingKey) => ({ routingKey, payload: { order: 4711 } })))
  await broker.fail('now.orders', 1, { action: 'deadLetter', reason: 'no such customer' })
  await broker.api('POST', '/v1/queues/now.orders/poll', { max: 1, lease: '1h' })
  const { lastPosition } = await broker.api('GET', '/v1/status')
  for (const view of ['stats', 'consumers', 'failures']) {
    await broker.api('GET', `/v1/${view}?minPosition=${lastPosition}`)
  }

  await page.goto('/channels/now.orders')
  await page.evaluate(() => {
    const address = '/v1/queues/now.orders/consume?consumer=shop&prefetch=7&routingKeys=none'
    new WebSocket(location.origin.replace('http', 'ws') + address).onmessage = console.log
  })
  const messages = page.getByRole('region', { name: 'Messages', exact: true })
  await expect(messages).toContainText(/Ready2.*Delayed0.*In flight1.*Dead letters1.*1 open circuit.*Limit20 %/)
  await expect(page.getByRole('img', { name: /Queue depth.* Now: waiting 3, dead 1/ })).toBeVisible()
  await expect(page.getByRole('table', { name: 'Consumers' })).toContainText(/test.*201Releaseshop127\.0\.0\.1:\d+7/)
  await expect(page.getByRole('table', { name: 'Failing keys' })).toContainText('no such customer')
  await expect(page.getByRole('table', { name: /Circuits/ })).toContainText('rejected')
  await expectAccessible(page)
  await page.setViewportSize(phone)
  await expectFits(page)

  await page.getByRole('button', { name: 'Pause' }).click()
  await page.getByLabel('Reason').fill('  ')
  await expect(page.locator('dialog input:invalid')).toBeVisible()
  await page.getByLabel('Reason').fill('the bank is down')
  await page.getByRole('dialog').getByRole('button', { name: 'Pause' }).click()
  await expect(page.getByText('now.orders is paused.')).toBeVisible()
  expect((await broker.api('GET', '/v1/channels/now.orders')).policy.paused).toBe('the bank is down')
  await page.keyboard.press('Escape')
  await expect(page.getByText('delivers no messages: the bank is down')).toBeVisible()
  await page.getByRole('button', { name: 'Resume' }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Resume' }).click()
  await expect(page.getByText('now.orders delivers messages again.')).toBeVisible()
  expect((await broker.api('GET', '/v1/channels/now.orders')).policy.paused).toBe('')
  await page.getByRole('button', { name: 'Close', exact: true }).click()

  await page.getByRole('button', { name: 'Purge' }).click()
  await expect(page.getByRole('dialog')).toContainText('ready and delayed messages: now 2.')
  await expect(page.getByRole('dialog')).toContainText('1 message in flight and the dead letters stay.')
  await page.getByRole('dialog').getByRole('button', { name: 'Purge' }).click()
  await expect(page.getByText('2 messages left the queue.')).toBeVisible()
  expect((await broker.api('GET', '/v1/channels/now.orders')).counts).toMatchObject({ ready: 0, inFlight: 1, dead: 1 })
})

test('the waiting messages of a key are cancelled', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/keyed.reminders', {})
  await broker.publish('keyed.reminders', ...['a', 'b', 'a'].map((routingKey) => ({ routingKey, payload: 1, delay: '1h' })))

  await broker.publish('keyed.reminders', { routingKey: 'a', payload: 2 })
  await broker.fail('keyed.reminders', 1, { delay: '1h' })

  const { messages } = await broker.api('GET', '/v1/queues/keyed.reminders/messages?routingKey=a')
  await page.goto('/channels/keyed.reminders')
  await expect(page.getByRole('region', { name: 'Messages', exact: true })).toContainText('Delayed4of these, 1 retrying')
  await page.getByRole('button', { name: 'Cancel by key' }).click()
  await page.getByRole('dialog').getByLabel('Routing key').fill('a')
  await page.getByRole('dialog').getByRole('button', { name: 'Cancel by key' }).click()
  await expect(page.getByText('3 messages left the queue.')).toBeVisible()
  expect((await broker.api('GET', '/v1/queues/keyed.reminders/messages')).messages).toMatchObject([{ routingKey: 'b' }])
  await page.goto(`/messages/${messages[0].messageId}`)
  await expect(page.locator('.state').first()).toHaveText('cancelled')
})

test('a cancel and a purge take the messages that a circuit holds', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/held.reminders', { mode: 'fifo' })
  for (const routingKey of ['a', 'b']) {
    await broker.publish('held.reminders', { routingKey, payload: 1 })
    await broker.api('POST', `/v1/queues/held.reminders/circuits/${routingKey}/open`, {})
  }
  await page.goto('/channels/held.reminders')
  await page.getByRole('button', { name: 'Cancel by key' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Routing key').fill('a')
  await expect(dialog).toContainText('its circuit holds 1.')
  await dialog.getByRole('button', { name: 'Cancel by key' }).click()
  await expect(dialog).toContainText('1 message left the queue.')

  await page.goto('/channels/held.reminders')
  await page.getByRole('button', { name: 'Purge' }).click()
  await expect(dialog).toContainText('the messages that circuits hold: now 1.')
  await dialog.getByRole('button', { name: 'Purge' }).click()
  await expect(dialog).toContainText('1 message left the queue.')
})

test('a hung consumer loses its messages, and one of its connections is ended', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/hung.jobs', { policy: { lease: '1h' } })
  await broker.api('POST', '/v1/channels/hung.jobs/messages', { messages: [{ payload: 1 }, { payload: 2 }] })
  await page.goto('/channels/hung.jobs')
  await page.evaluate(() => {
    for (const query of ['', '&routingKeys=none']) {
      const address = `/v1/queues/hung.jobs/consume?consumer=worker${query}`
      new WebSocket(location.origin.replace('http', 'ws') + address).onmessage = console.log
    }
  })
  const consumers = page.getByRole('table', { name: 'Consumers' })
  const dialog = page.getByRole('dialog')
  await consumers.getByRole('button', { name: 'Release' }).click()
  await expect(dialog.getByRole('option', { name: /holds 2 messages/ })).toBeAttached(eventually)
  await expectAccessible(page)
  await dialog.getByRole('button', { name: 'Release' }).click()
  await expect(dialog).toContainText('2 messages went back to the queue.')
  await page.keyboard.press('Escape')

  await consumers.getByRole('button', { name: 'Disconnect' }).click()
  await dialog.getByLabel('Connection').selectOption({ index: 1 })
  await dialog.getByRole('button', { name: 'Disconnect' }).click()
  await expect(dialog).toContainText('1 connection ended')
  await expect.poll(async () => (await broker.api('GET', '/v1/channels/hung.jobs')).counts.consumers).toBe(1)
})

test('the messages of a queue, in pages, by state and key', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/look.mails', {})
  const ids = await broker.publish(
    'look.mails',
    { routingKey: 'ann', payload: { text: '<script>alert(1)</script>' }, delay: '1h' },
    { routingKey: 'bob', payloadBase64: Buffer.alloc(900_000, 0xff).toString('base64') },
    ...Array.from({ length: 55 }, (_, n) => ({ routingKey: 'مرحبا 🎉', payload: n })),
  )
  await page.goto('/channels/look.mails')
  await page.getByRole('navigation', { name: 'Views of look.mails' }).getByRole('link', { name: 'Messages' }).click()
  const rows = page.getByRole('table', { name: 'Messages of look.mails' }).getByRole('row')
  await expect(rows).toHaveCount(51)
  await expect(rows.nth(1)).toContainText('<script>alert(1)</script>')
  await expect(rows.nth(2)).toContainText('900 kB')
  await expectAccessible(page)
  await page.getByRole('link', { name: 'Next page' }).click()
  await expect(rows).toHaveCount(8)
  await page.getByLabel('State').selectOption({ label: 'Delayed: 1' })
  await expect(rows).toHaveCount(2)
  await expect(rows.nth(1)).toContainText(/in 5\d min/)
  await page.getByLabel('State').selectOption('all')
  await page.getByLabel('Routing key').fill('bob')
  await expect(rows).toHaveText([/Routing key/, /bob/])
  await page.reload() // the filter is kept in the URL
  await expect(rows).toHaveText([/Routing key/, /bob/])
  await page.getByRole('link', { name: String(ids[1]), exact: true }).click()
  await expect(page).toHaveURL(`/messages/${ids[1]}`)
  expect((await broker.api('GET', '/v1/channels/look.mails')).counts).toMatchObject({ ready: 56, delayed: 1, inFlight: 0 })
})

test('a queue as it was, event by event, at a time, and without commands', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/past.jobs', {})
  await broker.publish('past.jobs', { payload: 1 }, { payload: 2 })
  await broker.api('POST', '/v1/queues/past.jobs/purge', {})
  await broker.publish('past.jobs', { payload: 3 })

  await page.goto('/channels/past.jobs')
  const messages = page.getByRole('region', { name: 'Messages', exact: true })
  await expect(messages).toContainText('Ready1')
  await expect(page.getByRole('slider')).toBeHidden()
  await page.getByRole('button', { name: 'View the past' }).click()
  await expect(page.getByRole('slider', { name: 'Show the queue as of now' })).toBeVisible()
  await page.getByLabel('only failures and changes').check()
  await page.getByRole('button', { name: 'Event before' }).click()
  await expect(page.locator('.past')).toContainText(/The past: past.jobs as it was .* 2 messages removed by test/)
  await expect(messages).toContainText(/Ready0.*now 1 \(\+1\)/)
  await page.getByLabel('only failures and changes').uncheck()
  await page.getByRole('button', { name: 'Event before' }).click()
  await expect(messages).toContainText(/Ready2.*now 1 \(−1\)/)
  await expect(page.getByRole('button', { name: /Pause|Purge/ })).toHaveCount(0)
  await expect(page.getByText('Consumers and failing keys are known for now only.')).toBeVisible()
  await expectAccessible(page)

  await page.getByRole('navigation', { name: 'Views of past.jobs' }).getByRole('link', { name: 'Messages' }).click()
  const rows = page.getByRole('table', { name: 'Messages of past.jobs' }).getByRole('row')
  await expect(rows.nth(2)).toContainText(/ready.*purged/)
  await page.reload() // the time is kept in the URL
  await expect(rows).toHaveCount(3)
  await page.getByRole('button', { name: 'Event after' }).click()
  await expect(page.getByText('The queue was empty.')).toBeVisible()

  await page.getByRole('button', { name: 'Back to now' }).click()
  await expect(rows).toHaveCount(2)
  await page.getByRole('slider').press('Home') // the beginning of the slider is before the queue was declared
  await expect(page.getByText('There was no channel "past.jobs"')).toBeVisible()
  await page.getByLabel('Exact time').fill('2020-01-01T00:00')
  await page.getByLabel('Exact time').pressSequentially('12122199') // each digit makes another time, or none
  await expect(page.getByLabel('Exact time')).toHaveValue('2199-12-12T00:00')
  await page.getByLabel('Exact time').press('Enter')
  await expect(page.getByText('That time is in the future')).toBeVisible()
})

test('a late search of the log does not lead back to a page that was left', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/past.left', {})
  await page.goto('/channels/past.left')
  await page.getByRole('button', { name: 'View the past' }).click()
  const release = await hold(page, '**/v1/events?*')
  await page.getByRole('button', { name: 'Event before' }).click()
  await expect(page.getByText('Searching the log…')).toBeVisible()
  await page.getByRole('link', { name: 'Republish', exact: true }).click()
  await expect(page).toHaveTitle('Republish · Leat')
  const found = page.waitForResponse('**/v1/events?*')
  release()
  await (await found).finished()
  await page.waitForResponse('**/v1/republishes') // the page still polls
  await expect(page).toHaveURL('/republish')
})

test('a change that removes messages needs its confirmation, also before the preview has arrived', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/set.hasty', { kind: 'stream' })
  await broker.publish('set.hasty', { payload: 1 }, { payload: 2 }, { payload: 3 })
  const retention = async () => (await broker.api('GET', '/v1/channels/set.hasty')).policy.retention.messages
  await page.goto('/channels/set.hasty?tab=settings')
  const release = await hold(page, '**/v1/config/plan')
  await page.getByRole('button', { name: 'Change settings' }).click()
  const dialog = page.getByRole('dialog')
  const [field, confirmation] = [dialog.getByLabel('Retention messages'), dialog.getByLabel('Do it all the same')]
  const start = dialog.getByRole('button', { name: 'Change settings' })
  await field.fill('2')
  await expect(start).toBeDisabled()
  await field.press('Enter')
  release()
  await confirmation.check()

  // Neither the preview nor the confirmation counts for another value.
  const releaseNext = await hold(page, '**/v1/config/plan')
  await field.fill('1')
  await expect(start).toBeDisabled()
  releaseNext()
  await start.click()
  await expect(confirmation).not.toBeChecked()
  expect(await retention()).toBe(0)
  await confirmation.check()
  await start.click()
  await expect(dialog).toContainText('The settings hold now.')
  expect(await retention()).toBe(1)
})

test('settings do not change while their preview cannot be loaded', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/set.blind', { kind: 'stream' })
  await broker.publish('set.blind', { payload: 1 }, { payload: 2 })
  await page.route('**/v1/config/plan', (route) => route.abort())
  await page.goto('/channels/set.blind?tab=settings')
  await page.getByRole('button', { name: 'Change settings' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Retention messages').fill('1')
  await expect(dialog.getByRole('alert')).toContainText('The broker is not responding.')
  await expect(dialog.getByRole('button', { name: 'Change settings' })).toBeDisabled()
  expect((await broker.api('GET', '/v1/channels/set.blind')).policy.retention.messages).toBe(0)
})

test('the settings of channels: in words, changed after the plan of the broker', async ({ page, broker }) => {
  const kinds = { queue: {}, fifo: { mode: 'fifo' }, stream: { kind: 'stream' }, exchange: { kind: 'exchange', type: 'fanout' } }
  for (const [name, spec] of Object.entries(kinds)) {
    // The page lists these two settings in any case, but a response has them only if they are set.
    const expected = { expectedAlerts: ['LeatNoConsumers'], ...(name === 'exchange' ? {} : { expectedWait: '1h' }) }
    const { policy } = await broker.api('PUT', `/v1/channels/set.${name}`, { ...spec, policy: expected })
    delete policy.paused // pausing is a separate command, not a field of the form
    const settings = Object.values(policy).flatMap((v) =>
      v && typeof v === 'object' && !Array.isArray(v) ? Object.keys(v) : [v],
    )
    await page.goto(`/channels/set.${name}?tab=settings`)
    await expect(page.getByRole('region', { name: 'Policy' }).getByRole('term')).toHaveCount(settings.length)
  }

  await page.goto('/channels/set.queue?tab=settings')
  await expect(page.getByRole('region', { name: 'Policy' })).toContainText(
    /Dedup window10 min.*Lease30 s.*Dead letter retentionforever/,
  )
  await page.getByRole('button', { name: 'Change settings' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Retry jitter').fill('7')
  await expect(dialog.getByRole('region', { name: 'Preview' })).toContainText('must be from 0 to 1')
  await dialog.getByLabel('Retry jitter').fill('0.2')
  await dialog.getByLabel('Lease').fill('2m')
  await dialog.getByLabel('Producers').fill('shop, web')
  await expect(dialog.getByRole('region', { name: 'Preview' })).toContainText(/policy.lease30s2m0s.*policy.producersshop, web/)
  await dialog.getByLabel('Retry base delay').fill('2h')
  await expect(dialog.getByRole('region', { name: 'Preview' })).toContainText('policy.retry.maxDelay')
  await expectAccessible(page)
  await dialog.getByRole('button', { name: 'Change settings' }).click()
  await expect(page.getByText('The settings hold now.')).toBeVisible()
  const { policy } = await broker.api('GET', '/v1/channels/set.queue')
  expect(policy).toMatchObject({ lease: '2m0s', producers: ['shop', 'web'], maxDeliveries: 20, retry: { maxDelay: '2h0m0s' } })
  await dialog.getByRole('button', { name: 'Close' }).click()

  await broker.publish('set.stream', { payload: 1 }, { payload: 2 }, { payload: 3 })
  await page.goto('/channels/set.stream?tab=settings')
  await page.getByRole('button', { name: 'Change settings' }).click()
  await dialog.getByLabel('Retention messages').fill('1')
  await expect(dialog.getByRole('region', { name: 'Preview' })).toContainText('would remove 2 messages at once')
  await dialog.getByRole('button', { name: 'Change settings' }).click() // blocked by the required checkbox
  await dialog.getByLabel('Do it all the same').check()
  expect((await broker.api('GET', '/v1/channels/set.stream')).policy.retention.messages).toBe(0)
  await dialog.getByRole('button', { name: 'Change settings' }).click()
  await expect(page.getByText('The settings hold now.')).toBeVisible()

  // Every plan mentions the objects of the last configuration, which are no obstacle to a declaration.
  await broker.api('POST', '/v1/config/apply', { channels: { 'set.configured': {} } })
  await page.goto('/channels/set.queue?tab=settings')
  await page.getByRole('button', { name: 'Declare a link' }).click()
  await dialog.getByLabel('To', { exact: true }).fill('set.fifo')
  await expect(dialog.getByRole('region', { name: 'Preview' })).toContainText('order')
  await dialog.getByLabel('From', { exact: true }).fill('set.exchange')
  await dialog.getByLabel('To', { exact: true }).fill('set.queue')
  await expect(dialog.getByRole('region', { name: 'Preview' })).toContainText('New link: set.exchange -> set.queue')
  await dialog.getByRole('button', { name: 'Declare a link' }).click()
  await expect(page.getByText('set.queue gets copies of the messages of set.exchange from now on.')).toBeVisible()
  await dialog.getByRole('button', { name: 'Close' }).click()
  await page.getByRole('button', { name: 'Change', exact: true }).click()
  await dialog.getByLabel('State').selectOption('disabled')
  await expect(dialog.getByRole('region', { name: 'Preview' })).toContainText('enabledtruefalse')
  await dialog.getByRole('button', { name: 'Change' }).click()
  await expect(page.getByText('The link has changed.')).toBeVisible()
  expect((await broker.api('GET', '/v1/links?source=set.exchange')).links).toMatchObject([
    { target: 'set.queue', enabled: false },
  ])
  await dialog.getByRole('button', { name: 'Close' }).click()
  await expectAccessible(page)
})

test('a channel is deleted after a look at what is lost', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/gone', {})
  await broker.api('PUT', '/v1/channels/gone.user', { policy: { deadLetterTo: 'gone' } })
  await broker.publish('gone', { payload: 1 })
  await page.goto('/channels/gone?tab=settings')
  await page.getByRole('button', { name: 'Delete channel' }).click()
  const dialog = page.getByRole('dialog')
  await expect(dialog).toContainText('Its messages are removed: 1 ready')
  await expect(dialog).toContainText(/gone.user .*dead letters/)
  await dialog.getByLabel('Delete it all the same').check()
  await dialog.getByRole('button', { name: 'Delete channel' }).click()
  await expect(dialog).toContainText('gone is deleted.')
  await expect(broker.api('GET', '/v1/channels/gone')).rejects.toThrow('404')
  await page.reload()
  await page.getByRole('button', { name: 'View the past' }).click()
  await page.getByRole('button', { name: 'Event before' }).click()
  await expect(page.getByText('The past: gone as it was')).toBeVisible()
})

test('charts fit a phone, and follow a change of the theme', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/charted', {})
  await broker.publish('charted', { payload: 1 })
  await page.setViewportSize(phone)
  await page.goto('/channels/charted')
  const colour = () => page.locator('.u-marker').last().getAttribute('style')
  const light = await colour()
  await expectFits(page)
  await page.emulateMedia({ colorScheme: 'dark' })
  await expect.poll(colour).not.toBe(light)
})

test('consumers keep their rows as they act, and an open dialog stays modal', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/steady', { policy: { lease: '10m', deliveryRate: 500 } })
  await broker.publish('steady', ...[1, 2, 3, 4].map((payload) => ({ payload })))
  const take = (client: string) => broker.api('POST', '/v1/queues/steady/poll', { max: 1 }, client)
  for (const client of ['hung', 'busy', 'other']) {
    await take(client)
  }
  await expect.poll(async () => (await broker.api('GET', '/v1/consumers?channel=steady')).consumers.length).toBe(3)
  await page.goto('/channels/steady')
  await expect(page.getByText('delivers at most 500 messages per second')).toBeVisible()
  const rows = page.locator('[aria-label=Consumers] tbody tr')
  await rows.nth(1).getByRole('button', { name: 'Release' }).click()
  await rows.nth(1).evaluate((row) => row.parentNode?.insertBefore(row, row.nextSibling)) // as when a list is reordered
  await take('busy')
  await expect(cellsOf(rows, 'Delivered')).toHaveText(['1', '2', '1'])
  await expect(rows.locator('.lead')).toHaveText(['hung', 'busy', 'other'])
  await expect(page.locator('dialog:modal')).toContainText('It holds 2 messages now.')
})

test("a consumer's messages in flight are listed without those of others", async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/leased.jobs', {})
  const ids = await broker.publish('leased.jobs', { payload: 1 }, { payload: 2 }, { payload: 3 })
  await broker.api('POST', '/v1/queues/leased.jobs/poll', { max: 2, lease: '10m', consumer: 'billing' })
  await broker.api('POST', '/v1/queues/leased.jobs/poll', { max: 1, lease: '10m', consumer: 'mailer' })
  await page.goto('/channels/leased.jobs')
  await cellsOf(page.getByRole('row', { name: /^mailer/ }), 'In flight')
    .getByRole('link')
    .click()
  await expect(page.locator('tbody a.id')).toHaveText([String(ids[2])])
  await page.getByRole('searchbox', { name: 'Consumer' }).fill('')
  await expect(page.locator('tbody a.id')).toHaveCount(3)
})
