import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { expect, expectAccessible, expectFits, phone, test } from './broker'

test("a stream's dead reader is not well, until it has caught up", async ({ page, own: broker }) => {
  await broker.leat('channel', 'declare', 'prices', '--kind', 'stream')
  await broker.leat('point', 'create', 'prices', 'cache')
  await page.goto(broker.url)
  await expect(page.getByText('All is well.')).toBeVisible()
  await expect(page.getByRole('region', { name: 'System' })).toContainText(/Event log[\d.]+ [kM]BFree space/) // no growth rate is shown yet

  await broker.publish('prices', { payload: 1 }, { payload: 2 })
  await broker.age('2 min')
  const alert = page.getByRole('region', { name: 'Needs attention' }).locator('tbody tr')
  await expect(alert.getByRole('cell')).toHaveText(['prices', /^No reader of cache for \d min/, '2', '0', /^Check readers/])
  await expect(page.getByText('All is well.')).toBeHidden()
  await expect(broker.leat('doctor')).rejects.toMatchObject({
    stdout: expect.stringContaining('WRONG: point cache of stream prices'),
  })

  await broker.publish('prices', { payload: 3 })
  await expect(page.getByRole('row', { name: /^cache prices none \d min.* 3 growing$/ })).toBeVisible()
  await expectAccessible(page)
  await alert.getByRole('link', { name: 'Check readers' }).click()
  await expect(page.getByText('Nobody reads with this point now.')).toBeVisible()

  await broker.leat('point', 'reset', 'prices', 'cache', '--from', 'latest')
  await page.getByRole('link', { name: 'Overview' }).click()
  await expect(page.getByText('All is well.')).toBeVisible()

  // A replication point that a poison message has stopped is shown as failed, not as paused.
  await broker.leat('point', 'alter', 'prices', 'cache', '--max-attempts', '1')
  await broker.publish('prices', { payload: 4 })
  await broker.leat('point', 'fail', 'prices', 'cache', '3', '--reason', 'not a number')
  await expect(alert).toContainText('cache has stopped: offset 3 failed: not a number')
  await expect(page.getByText('Paused:')).toBeHidden()
})

test('on a phone, the overview shows what is stuck, and leads there', async ({ page, own: broker }) => {
  const noNATS = createServer((socket) => socket.destroy())
    .listen(0, '127.0.0.1')
    .unref()
  await once(noNATS, 'listening')
  const forgotten = 'a-queue-with-a-rather-long-name.that-nobody-consumes'
  await broker.api('POST', '/v1/config/apply', { channels: { [forgotten]: {}, busy: {}, prices: { kind: 'stream' } } })
  await broker.leat(
    'mirror',
    'declare',
    'edge',
    '--stream',
    'prices',
    '--to',
    `nats://127.0.0.1:${(noNATS.address() as AddressInfo).port}/S`,
  )
  const [oldest] = await broker.publish(forgotten, { payload: 1 })
  await broker.publish('prices', { payload: 1 })
  await broker.publish('busy', ...[1, 2, 3, 4].map((payload) => ({ payload })))
  const { deliveries } = await broker.api('POST', '/v1/queues/busy/poll', { max: 3 })
  const { position } = await broker.api('POST', '/v1/queues/busy/ack', {
    receipts: deliveries.map((d: { receipt: string }) => d.receipt),
  })
  await broker.api('GET', `/v1/stats?minPosition=${position}&wait=1m`)
  await broker.age('3 hours')
  await broker.fail('busy', 1, { action: 'deadLetter', reason: 'no stock' })

  await page.setViewportSize(phone)
  await page.goto(broker.url)
  const alert = (name: string) => page.getByRole('region', { name, exact: true }).getByRole('listitem')
  // Each channel has one row and one problem, however many alerts name it. Rows are sorted by severity, so the queue without consumers
  // comes before the one with a dead letter.
  const troubled = page.getByRole('region', { name: 'Needs attention' }).locator('tbody tr')
  await expect(troubled).toHaveCount(2)
  await expect(troubled.first().getByRole('cell')).toHaveText([
    forgotten,
    /^No consumer for 3 h[\w\s]*$/,
    '1',
    '0',
    /^Check consumers/,
  ])
  await expect(troubled.last().getByRole('cell')).toHaveText(['busy', '1 new dead letter', '0', '1', /^Review dead letters/])
  await expect(alert('Mirrors lag')).toHaveText([/Mirror edge is 3 hours behind leat mirror show edge/])
  await expect(page.getByRole('row', { name: /^edge mirror/ })).toBeVisible()
  await page.getByLabel('How far back').selectOption('Last day')
  await expect(
    page.getByRole('img', { name: /Messages per minute, Last day. Peak: published 0\.\d+, copied 0, acked 0\.2,/ }),
  ).toBeVisible()
  await expectFits(page)
  await expectAccessible(page)

  await page.locator('.card', { hasText: 'Oldest waiting message' }).getByRole('link', { name: /^3 h/ }).click()
  await expect(page).toHaveURL(new RegExp(`/messages/${oldest}$`))
  await page.goBack()
  await troubled.getByRole('link', { name: 'Review dead letters' }).click()
  await expect(page.getByText('no stock').first()).toBeVisible()
  noNATS.close()
})

test('a new problem comes before old ones, which can be marked as expected', async ({ page, own: broker }) => {
  const errors = Array.from({ length: 11 }, (_, n) => `errors${n}`)
  await broker.api('POST', '/v1/config/apply', { channels: { nightly: {} } })
  for (const name of [...errors, 'payments']) {
    await broker.api('PUT', `/v1/channels/${name}`, {})
  }
  for (const name of ['nightly', ...errors]) {
    await broker.publish(name, { payload: 1 })
  }
  await broker.age('3 hours')
  await broker.publish('payments', { payload: 1 })
  await broker.age('2 min')
  await page.goto(broker.url)
  const rows = (region: string) => page.getByRole('region', { name: region, exact: true }).locator('tbody tr')
  const troubled = rows('Needs attention')
  await expect(troubled).toHaveCount(10)
  await expect(troubled.first()).toContainText('payments')
  await page.getByRole('button', { name: 'Show all 13' }).click()
  await expect(troubled).toHaveCount(13)

  const dialog = page.getByRole('dialog')
  const mark = { name: 'Mark as expected' }
  await troubled.filter({ hasText: 'errors7' }).getByRole('button', mark).click()
  await expect(dialog).toContainText('LeatNoConsumers and LeatMessagesWait will no longer fire')
  await expect(dialog).not.toContainText('configuration file')
  await dialog.getByRole('button', mark).click()
  await dialog.getByRole('button', { name: 'Close' }).click()
  await expect(rows('Expected')).toHaveText([/^errors7No consumer for 3 h/])

  await troubled.filter({ hasText: 'nightly' }).getByRole('button', mark).click()
  await expect(dialog.locator('pre')).toHaveText('expectedAlerts: [LeatNoConsumers, LeatMessagesWait]')
  await dialog.getByLabel('Messages may wait for').fill('25h')
  await expect(dialog.locator('pre')).toHaveText('expectedWait: 25h')
  await expectAccessible(page)
  await dialog.getByRole('button', mark).click()
  await dialog.getByRole('button', { name: 'Close' }).click()
  await expect(rows('Expected')).toHaveCount(2)

  for (const name of [...errors, 'payments']) {
    await broker.api('PATCH', `/v1/channels/${name}`, { policy: { expectedWait: '72h' } })
  }
  await expect(page.getByText('All is well.')).toBeVisible()
  await expectAccessible(page)
  await broker.age('23 hours')
  await expect(troubled).toHaveText([/^nightlyNo consumer for/])
})

test('marking a reader as expected excuses no other, and a pause says how long it lasts', async ({ page, own: broker }) => {
  await broker.api('POST', '/v1/config/apply', {
    channels: { ledger: { kind: 'stream' }, mail: { policy: { paused: 'repair' } } },
    points: [{ stream: 'ledger', point: 'nightly' }],
  })
  await broker.publish('ledger', { payload: 1 })
  await broker.publish('mail', { payload: 1 })
  await broker.age('3 hours')
  await page.goto(broker.url)
  const troubled = page.getByRole('region', { name: 'Needs attention', exact: true }).locator('tbody tr')
  const dialog = page.getByRole('dialog')
  const mark = { name: 'Mark as expected' }

  await expect(troubled.filter({ hasText: 'mail' })).toContainText('Paused: repair')
  await troubled.filter({ hasText: 'mail' }).getByRole('button', mark).click()
  await expect(dialog).toContainText('The setting does not end with the pause')
  await dialog.getByRole('button', mark).click()
  await dialog.getByRole('button', { name: 'Close' }).click()
  await troubled.filter({ hasText: 'nightly' }).getByRole('button', mark).click()
  await dialog.getByLabel('Messages may wait for').fill('25h')
  await expect(dialog).toContainText('expectedWait: 25h')
  await dialog.getByRole('button', mark).click()
  await dialog.getByRole('button', { name: 'Close' }).click()
  await expect(page.getByText('All is well.')).toBeVisible()

  await broker.api('PUT', '/v1/streams/ledger/points/balances', { from: 'earliest' })
  await expect(troubled).toHaveText([/balances/])
})

test('an error queue stays in sight when its failures are expected, and their return ends the notice', async ({
  page,
  own: broker,
}) => {
  const policy = { deadLetterTo: 'errors', deadLetterKeep: false }
  await broker.api('POST', '/v1/config/apply', { channels: { errors: {}, mails: { policy } } })
  await broker.publish('mails', { payload: 1 })
  await broker.fail('mails', 1, { action: 'deadLetter' })
  const rows = (region: string) => page.getByRole('region', { name: region, exact: true }).locator('tbody tr')
  const expectAlerts = (...expectedAlerts: string[]) => broker.api('PATCH', '/v1/channels/mails', { policy: { expectedAlerts } })
  await expectAlerts('LeatFailuresForwarded')
  await page.goto(broker.url)
  await expect(rows('Expected')).toHaveText([/^errorsError queue with 1 message.*Review failures/, /^mails1 failed message/])
  await broker.age('2 min')
  await expect(rows('Needs attention')).toHaveText([/^errorsError queue with 1 message.*Review failures/])

  await expectAlerts()
  await expect(rows('Needs attention')).toHaveCount(2)
  await broker.api('POST', '/v1/queues/errors/dead-letters/return', { all: true })
  const { deliveries } = await broker.api('POST', '/v1/queues/mails/poll', {})
  await broker.api('POST', '/v1/queues/mails/ack', { receipts: [deliveries[0].receipt] })
  await expect(page.getByText('All is well.')).toBeVisible()
})

test('a queue or a point that retries is not well, until an attempt succeeds', async ({ page, own: broker }) => {
  await broker.api('POST', '/v1/config/apply', { channels: { payments: {}, prices: { kind: 'stream' } } })
  await broker.leat('point', 'create', 'prices', 'cache')
  await broker.publish('prices', { payload: 1 })
  await broker.leat('point', 'fail', 'prices', 'cache', '0', '--reason', 'timeout')
  await broker.publish('payments', { payload: 1 })
  await broker.fail('payments', 1, { delay: '0s' })
  const { deliveries } = await broker.api('POST', '/v1/queues/payments/poll', { lease: '1h' })
  await page.goto(broker.url)
  const failing = page.getByRole('region', { name: 'Attempts fail' }).getByRole('listitem')
  const point = /^Point cache of stream prices is retrying offset 0 after 1 failed attempt: timeout.*Review the point/
  await expect(failing).toHaveText([/^Queue payments is retrying 1 failed message.*Review the queue/, point])
  await broker.api('POST', '/v1/queues/payments/ack', { receipts: [deliveries[0].receipt] })
  await expect(failing).toHaveText([point])
  await expect(page.getByText('No alert is firing.')).toBeVisible()
  await broker.sql(`select leat.commit_point('prices', 'cache', 0, 0)`)
  await expect(page.getByText('All is well.')).toBeVisible()

  const paused = Object.fromEntries([...'abcdefgh'].map((name) => [name, { policy: { paused: 'repair' } }]))
  await broker.api('POST', '/v1/config/apply', { channels: paused })
  await page.getByRole('link', { name: '3 more queues or points' }).click()
  await expect(page).toHaveURL(/\/channels\?paused=true$/)
  await expect(page.getByRole('link', { name: 'h', exact: true })).toBeVisible()
})

test('an outbox in trouble comes first, with its rows and what to do', async ({ page, own: broker }) => {
  const stream = { kind: 'stream' }
  await broker.api('POST', '/v1/config/apply', {
    channels: { 'leat-outbox.shop': stream, 'leat-outbox.bank': stream, mails: {} },
  })
  await broker.sql(`update leat.brokers set since = since - interval '1 h'`) // only a broker's own uptime counts as a wait
  const report = (body: object) => broker.api('PUT', '/v1/outboxes/shop/report', body)
  const cells = (region: string) => page.getByRole('region', { name: region, exact: true }).getByRole('cell')
  const troubled = cells('Outboxes that need attention')
  const advice = page.getByRole('region', { name: 'Outbox shop' })
  await report({ forwarded: 40, expired: 2 })
  await page.goto(broker.url)
  await expect(page.getByText('All is well.')).toBeVisible()
  await expect(cells('Outboxes')).toContainText(['bank', 'never reported', 'not known', 'shop', 'working', '0', '40', '2'])

  await report({ waiting: 5, oldestSeconds: 3, failure: 'connection refused' })
  await expect(troubled).toContainText(['shop', 'failing', '3 s', '5'])
  await expect(advice).toContainText('connection refused')
  await expect(page.getByText('All is well.')).toBeHidden()

  await report({
    waiting: 50,
    oldestSeconds: 120,
    refused: 12,
    refusedRows: [{ row: 7, channel: 'mails', error: '<b>queue_full</b>' }],
    setAside: 1,
    setAsideRows: [{ row: 3, channel: 'mails', error: 'dedup_conflict' }],
  })
  await expect(troubled).toContainText(['shop', 'blocked', '2 min', '50'])
  await expect(advice).toContainText(/leat outbox status.*LEAT_OUTBOX_FROM.*Remove the cause.*leat outbox send/)
  const rows = (name: RegExp) => page.getByRole('list', { name }).getByRole('listitem')
  await expect(rows(/^Refused rows/)).toHaveText(['Row 7 for mails: <b>queue_full</b>', 'and 11 more'])
  await expect(rows(/set aside/)).toHaveText(['Row 3 for mails: dedup_conflict'])
  await expectAccessible(page)
  await page.setViewportSize(phone)
  await expectFits(page)

  await report({})
  await broker.sql(`update leat.outboxes set reported_at = reported_at - interval '10 min'`)
  await expect(troubled).toContainText(['shop', 'silent', /10 min/, 'not known'])
  await expect(advice).toContainText(/leat outbox run shop.*LEAT_OUTBOX_FROM/)
  await report({})
  await expect(page.getByText('All is well.')).toBeVisible()
})

test('a schedule that a failing run blocks needs attention', async ({ page, own: broker }) => {
  await broker.api('PUT', '/v1/channels/jobs', {})
  await broker.api('PUT', '/v1/schedules/refresh', { cron: '* * * * * *', channel: 'jobs', payload: 1, overlap: 'skip' })
  await expect.poll(async () => (await broker.api('GET', '/v1/schedules/refresh')).skippedSince).toBeTruthy()
  await broker.fail('jobs', 1, { delay: '1h' })
  await broker.age('7 min')
  await broker.sql(`update leat.schedules set skipped_since = skipped_since - '7 min'::interval`)
  await page.goto(broker.url)
  const troubled = page.getByRole('region', { name: 'Needs attention', exact: true }).locator('tbody tr')
  await expect(troubled).toHaveText([/^jobsA failing run has blocked refresh for 7 min.*Review the schedule/])
})

test('the tables of the overview and the failing keys say where they end', async ({ page, own: broker }) => {
  const names = Array.from({ length: 101 }, (_, n) => `n${n}`)
  await broker.api('POST', '/v1/config/apply', {
    channels: { all: { kind: 'stream' }, ...Object.fromEntries(names.map((name) => [name, {}])) },
    links: names.map((target) => ({ source: 'all', target })),
    points: names.map((point) => ({ stream: 'all', point })),
  })
  await broker.publish('all', ...names.slice(0, 11).map((routingKey) => ({ routingKey, payload: 1 })))
  await page.goto(broker.url)
  await expect(page.getByText('The overview ends after 100 queues.')).toBeVisible()
  await expect(page.getByText('The overview ends after 100 points and mirrors.')).toBeVisible()

  await broker.fail('n0', 11, { action: 'deadLetter' })
  await page.goto(`${broker.url}/channels/n0`)
  await expect(page.getByRole('region', { name: 'Failing keys' })).toContainText('leat failures lists more.')
})
