import { expect, expectAccessible, expectFits, phone, runCommand, test } from './broker'

test('a purge is undone: only its messages, in order, without copies, and not twice by mistake', async ({ page, broker }) => {
  await broker.api('POST', '/v1/config/apply', {
    channels: { undo: {}, 'undo.linked': {} },
    links: [{ source: 'undo', target: 'undo.linked' }],
  })
  await broker.publish('undo', ...[1, 2, 3, 4, 5, 6, 7].map((payload) => ({ payload })))
  await broker.fail('undo', 5, { action: 'deadLetter', reason: 'spam' })
  await broker.fail('undo', 1, { action: 'deadLetter', reason: 'no stock' })
  const dialog = page.getByRole('dialog')
  await page.goto('/dead-letters?channel=undo&detail=spam')
  await runCommand(page, 'Purge all', 'you can restore them', '5 dead letters purged.')
  await dialog.getByRole('link', { name: 'Undo' }).click()
  await page.setViewportSize(phone)
  await expectFits(page)
  await expectAccessible(page)
  await runCommand(page, 'Restore 5 messages', '5 messages will be restored', '5 messages restored')
  await dialog.getByRole('button', { name: 'Close' }).click()
  await page.getByLabel(/^Select event/).check()
  await page.getByRole('button', { name: 'Restore 5 messages' }).click()
  await expect(dialog).toContainText('5 left out: restored or republished before')
  await expect(dialog.getByRole('button', { name: 'Restore 0 messages' })).toBeDisabled()
  await dialog.getByRole('button', { name: 'Cancel' }).click()

  const { deliveries } = await broker.api('POST', '/v1/queues/undo/poll', { max: 20 })
  expect(deliveries.map((d: { payload: number }) => d.payload)).toEqual([7, 1, 2, 3, 4, 5])
  expect((await broker.api('GET', '/v1/channels/undo.linked')).counts.ready).toBe(7)
  await broker.api('POST', '/v1/queues/undo/ack', { receipts: deliveries.map((d: { receipt: string }) => d.receipt) })
  await page.getByLabel(/^Select event/).check()
  await page.getByRole('button', { name: 'Restore 5 messages' }).click()
  await expect(dialog).toContainText('0 messages will be restored')
  await dialog.getByLabel('Restore those once more').check()
  await expect(dialog).toContainText('5 messages will be restored')
})

test('cancelled messages are counted before, and restored together or alone', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/regret', { mode: 'fifo' })
  const [bob] = await broker.publish('regret', ...['bob', 'ann', 'ann'].map((routingKey) => ({ routingKey, payload: 1 })))
  const dialog = page.getByRole('dialog')
  await page.goto('/channels/regret')
  await page.getByRole('button', { name: 'Cancel by key' }).click()
  await dialog.getByLabel('Routing key').fill('ann')
  await expect(dialog).toContainText(/This key has 2 waiting messages now.*behind the newer messages/)
  await expect(dialog.getByRole('button')).toHaveText(['Go back', 'Cancel by key'])
  await dialog.getByRole('button', { name: 'Cancel by key' }).click()
  await dialog.getByRole('link', { name: 'Undo' }).click()
  await runCommand(page, 'Restore 2 messages', /2 messages will be restored.*behind the newer messages/, '2 messages restored')

  await page.goto(`/messages/${bob}`)
  await runCommand(page, 'Cancel message', 'Go back', 'It has left regret.')
  await dialog.getByRole('button', { name: 'Close' }).click()
  await runCommand(
    page,
    'Restore',
    /1 message will be restored.*the queue's TTL, if any, instead of its own/,
    '1 message restored',
  )
  expect((await broker.api('GET', '/v1/channels/regret')).counts.ready).toBe(3)
  await dialog.getByRole('button', { name: 'Close' }).click()
  await expect(page.locator('main .note').first()).toContainText(/removed it .* console restored it .*, as message \d+/)
  await expect(page.getByRole('button', { name: 'Restore' })).toHaveCount(0)
})

test('a large purge is one row, and a full queue of the same name gets what fits', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/reborn', {})
  for (const length of [10_000, 500]) {
    await broker.publish('reborn', ...Array.from({ length }, (_, payload) => ({ payload })))
  }
  await page.goto('/channels/reborn')
  await runCommand(page, 'Purge', 'now 10,500.', '10,500 messages left the queue.')
  expect((await broker.api('GET', '/v1/events?channel=reborn&kind=message.purged')).events).toHaveLength(2)
  await page.getByRole('dialog').getByRole('link', { name: 'Undo' }).click()
  await expect(page.getByLabel(/^Select event/)).toBeChecked()

  await broker.api('DELETE', '/v1/channels/reborn')
  await broker.api('PUT', '/v1/channels/reborn', { policy: { limit: { messages: 100, overflow: 'dropOldest' } } })
  await page.reload()
  await runCommand(page, 'Restore 10,500 messages', 'no room for all', /90 messages restored.*10,410 left out: the queue is full/)
})
