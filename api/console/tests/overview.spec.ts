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

test('a queue whose retries are in flight is not well, until one succeeds', async ({ page, own: broker }) => {
  await broker.api('PUT', '/v1/channels/payments', {})
  await broker.publish('payments', { payload: 1 })
  await broker.fail('payments', 1, { delay: '0s' })
  const { deliveries } = await broker.api('POST', '/v1/queues/payments/poll', { lease: '1h' })
  await page.goto(broker.url)
  await expect(page.getByText('No alert is firing. Attempts fail and none succeeds in payments.')).toBeVisible()
  await broker.api('POST', '/v1/queues/payments/ack', { receipts: [deliveries[0].receipt] })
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
