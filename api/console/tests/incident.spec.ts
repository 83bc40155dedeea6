import { readFile } from 'node:fs/promises'
import { eventually, expect, expectAccessible, expectFits, laptop, phone, runCommand, test } from './broker'

test('an outage shows on the overview, and ends with Retry now', async ({ page, own: broker }) => {
  const policy = { maxDeliveries: 20, retry: { baseDelay: '1h', maxDelay: '1h' } }
  await broker.api('POST', '/v1/config/apply', { channels: { payments: { policy }, mails: {} } })
  await broker.publish('mails', { payload: 1 })
  await broker.fail('mails', 1, { action: 'deadLetter' })
  await broker.publish('payments', { payload: 0, delay: '5h' })
  for (const pause of ['4 min', '4 min', '4 min', '0 min']) {
    await broker.publish('payments', ...['ann', 'bob', 'eve'].map((routingKey) => ({ routingKey, payload: 1 })))
    await broker.fail('payments', 3, { reason: 'connection refused' })
    const { lastPosition } = await broker.api('GET', '/v1/status')
    await broker.api('GET', `/v1/stats?minPosition=${lastPosition}&wait=1m`)
    await broker.age(pause)
  }
  await page.setViewportSize(laptop)
  await page.goto(broker.url)
  const troubled = page.getByRole('region', { name: 'Needs attention' }).locator('tbody tr')
  await expect(troubled).toHaveText(
    [/payments.*Every attempt has failed for .*: connection refused/, /mails.*1 dead letter/],
    eventually,
  )
  await expect(page.getByRole('row', { name: /payments/ })).toHaveCount(1)
  await expect(page.locator('.card', { hasText: 'Retrying' })).toContainText('12')
  await expect(page.locator('.card', { hasText: 'Ready' })).toContainText('and 1 delayed')
  await expect(page.getByRole('img', { name: /Peak: .*failed attempts 3/ })).toBeVisible()
  await expectFits(page)

  await page.getByRole('link', { name: 'Review and retry' }).click()
  const dialog = page.getByRole('dialog')
  await page.getByRole('button', { name: 'Retry now' }).click()
  await dialog.getByLabel('Routing key').fill('ann')
  await expect(dialog).toContainText('4 messages wait for a retry')
  await dialog.getByRole('button', { name: 'Retry now' }).click()
  await expect(dialog).toContainText('4 messages are due now.')
  await dialog.getByRole('button', { name: 'Close' }).click()
  await runCommand(page, 'Retry now', '8 messages wait for a retry', '8 messages are due now.')
  await expect
    .poll(async () => (await broker.api('GET', '/v1/channels/payments')).counts)
    .toMatchObject({ ready: 12, delayed: 1 })
})

test('a running job is cancelled', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/runaway', {})
  const [id] = await broker.publish('runaway', { payload: 1 })
  await broker.api('POST', '/v1/queues/runaway/poll', { lease: '10m' }, 'exporter')
  await page.goto(`/messages/${id}`)
  await runCommand(page, 'Cancel running job', 'exporter loses the lease', 'It has left runaway')
  expect(await broker.api('GET', `/v1/messages/${id}`)).toMatchObject({ cancelled: true })
})

test('a dead letter leads to those with its status code, which are saved and recovered alone', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/hooks', {})
  const ids = await broker.publish('hooks', ...Array.from({ length: 27 }, (_, payload) => ({ payload })))
  for (const n of ids.keys()) {
    await broker.fail('hooks', 1, { action: 'deadLetter', reason: `HTTP ${n % 3 ? 503 : 410} for order ${7000 + n}` })
  }
  await page.goto('/dead-letters?channel=hooks')
  await expect(page.getByRole('table', { name: 'Groups' }).locator('tbody tr')).toHaveText([
    /^HTTP 503.*hooks18/,
    /^HTTP 410.*hooks9/,
  ])
  await page.getByLabel('CSV separator').selectOption('semicolon')
  await page.goto(`/messages/${ids[1]}`)
  await page.getByRole('link', { name: 'What else failed' }).click()
  const [download] = await Promise.all([
    page.waitForEvent('download'),
    page.getByRole('button', { name: 'Download CSV' }).click(),
  ])
  expect((await readFile(await download.path(), 'utf8')).match(/;"?HTTP /g)).toHaveLength(18)
  await runCommand(page, 'Recover all', '18 dead letters will be', '18 dead letters recovered.')
  expect((await broker.api('GET', '/v1/channels/hooks')).counts).toMatchObject({ ready: 18, dead: 9 })
})

test('a schedule shows that its run was unroutable, and is run again', async ({ page, own: broker }) => {
  await broker.api('POST', '/v1/config/apply', {
    channels: { jobs: { kind: 'exchange', type: 'fanout' }, reports: {} },
    schedules: { yearly: { cron: '0 3 1 7 *', channel: 'jobs', payload: { report: 'sales' } } },
  })
  await page.goto(`${broker.url}/schedules`)
  const row = page.locator('tbody tr')
  await expect(row).toContainText('never')
  await runCommand(page, 'Run now', 'sales', 'No link took it')
  await page.goto(broker.url)
  await page.getByRole('link', { name: 'Review the schedule' }).click()
  await expect(row).toContainText('unroutable')
  await broker.api('PUT', '/v1/links', { source: 'jobs', target: 'reports' })
  await runCommand(page, 'Run now', 'The last run was unroutable', 'is published to jobs')
  await page.getByRole('button', { name: 'Close' }).click()
  await expect(row).toContainText(/waits for a consumer.* in reports/)
  await page.setViewportSize(phone)
  await expectFits(page)
  await expectAccessible(page)

  await page.goto(`${broker.url}/channels/jobs?tab=settings`)
  await runCommand(page, 'Delete channel', 'The schedule yearly', 'jobs is deleted')
})

test('a schedule shows why it skips runs, and is paused and resumed', async ({ page, own: broker }) => {
  await broker.api('POST', '/v1/config/apply', {
    channels: { reports: {} },
    schedules: { often: { cron: '* * * * * *', channel: 'reports', payload: 1, overlap: 'skip' } },
  })
  const schedule = () => broker.api('GET', '/v1/schedules/often')
  await expect.poll(schedule).toHaveProperty('skippedSince')
  await page.goto(`${broker.url}/schedules`)
  const row = page.locator('tbody tr')
  await expect(row).toContainText(new RegExp(`Runs skipped since .+: message ${(await schedule()).messageId} was unfinished`))

  const dialog = page.getByRole('dialog')
  await page.getByRole('button', { name: 'Pause', exact: true }).click()
  await dialog.getByLabel('Reason').fill('audit')
  await dialog.getByRole('button', { name: 'Pause', exact: true }).click()
  await expect(dialog).toContainText('often is paused')
  await page.goto(broker.url)
  await expect(page.getByText('Paused: schedule often (audit)')).toBeVisible()

  await page.goto(`${broker.url}/schedules`)
  await expect(row).toContainText('Paused: audit')
  await expect(row).not.toContainText('Runs skipped')
  await runCommand(page, 'Resume', 'does not catch up', 'runs at its regular times again')
  expect(await schedule()).not.toHaveProperty('paused')
})

for (const renew of [false, true]) {
  test(`closing all circuits leaves skipped dead letters, and ${renew ? 'renews' : 'reports'} an ended TTL`, async ({
    page,
    broker,
  }) => {
    const queue = `addresses-${renew}`
    await broker.api('PUT', `/v1/channels/${queue}`, { mode: 'fifo' })
    const [old] = await broker.publish(queue, { routingKey: 'ann', payload: 'old' })
    await broker.fail(queue, 1, { action: 'deadLetter' })
    await broker.api('POST', `/v1/queues/${queue}/circuits/close?routingKey=ann`, { recover: false })
    await broker.publish(queue, { routingKey: 'ann', payload: 'new' }, { routingKey: 'bob', payload: 'new' })
    await broker.fail(queue, 2, { action: 'deadLetter' })
    await broker.publish(queue, { routingKey: 'ann', payload: 'brief', ttl: '1s' })

    await page.goto(`/dead-letters?channel=${queue}`)
    await expect(page.getByText('1 failed, 1 held, 1 skipped; 1 past the TTL')).toBeVisible()
    await expect(page.getByText('held, end of TTL')).toBeVisible()
    const dialog = page.getByRole('dialog')
    await page.getByRole('button', { name: 'Close all' }).click()
    await expect(dialog).toContainText('1 circuit stays open, because the newest message is past its TTL')
    await dialog.getByLabel(renew ? 'Renew the TTLs' : 'Let them expire').check()
    await expect(dialog).toContainText('1 skipped dead letter stays')
    await dialog.getByRole('button', { name: 'Close all' }).click()
    await expect(dialog).toContainText(
      `2 circuits closed, ${renew ? '3 dead letters recovered.' : '2 dead letters recovered. 1 message expired instead.'} 1 dead letter stays`,
    )
    await page.goto(`/messages/${old}`)
    await runCommand(page, 'Recover', 'may overwrite', '1 dead letter recovered.')
  })
}
