import { type Broker, eventually, expect, expectAccessible, expectFits, expectUncut, hold, laptop, phone, test } from './broker'

/** Lets a worker take the next order of a queue, publish some invoices for it, and ack it. */
async function bill(broker: Broker, queue: string, worker: string, invoices: number): Promise<void> {
  const [order] = (await broker.api('POST', `/v1/queues/${queue}/poll`, { max: 1 }, worker)).deliveries
  for (let n = 0; n < invoices; n++) {
    await broker.publish(`${queue}-invoices`, { payload: n, causedBy: [order.messageId] })
  }
  await broker.api('POST', `/v1/queues/${queue}/ack`, { receipts: [order.receipt] }, worker)
}

async function orders(broker: Broker, queue: string, ...keys: string[]): Promise<number[]> {
  await broker.api('PUT', `/v1/channels/${queue}`, {})
  await broker.api('PUT', `/v1/channels/${queue}-invoices`, {})
  return broker.publish(queue, ...keys.map((routingKey) => ({ routingKey, payload: 1 })))
}

test("a consumer's row leads to a recall, which republishes what its preview has shown", async ({ page, broker }) => {
  await orders(broker, 'recalled', 'ann', 'bob', 'eve', 'joe')
  await bill(broker, 'recalled', 'v42@a', 1)
  await bill(broker, 'recalled', 'v41@a', 1)
  await bill(broker, 'recalled', 'v42@b', 2)
  await page.goto('/channels/recalled')
  const link = page.getByRole('row', { name: 'v42@a' }).getByRole('link', { name: 'Recall' })
  await expect(link).toBeVisible(eventually)
  const wide = page.viewportSize()
  await page.setViewportSize(phone)
  await expectFits(page)
  await page.setViewportSize(wide ?? phone)
  await link.click()
  const selected = page.getByRole('table', { name: 'Selected messages' })
  await expect(selected.getByRole('row')).toHaveText([/Acked by/, /ann.*v42@a/])

  await page.getByLabel('Acked by').fill('v42@*')
  await page.getByRole('button', { name: 'Preview' }).click()
  await expect(selected.getByRole('row')).toHaveText([/Acked by/, /ann/, /eve/])
  await expect(page.getByRole('table', { name: 'Effects' }).getByRole('row').last()).toHaveText(/recalled-invoices\s*3/)
  await expectAccessible(page)

  await bill(broker, 'recalled', 'v42@a', 1) // after the preview, so it is not recalled
  await page.getByRole('button', { name: 'Start the recall' }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Start the recall' }).click()
  await expect(page.getByText('2 messages republished.')).toBeVisible()
  const { messages } = await broker.api('GET', '/v1/queues/recalled/messages?payload=true')
  const headers = { 'leat-recall': expect.any(String) }
  expect(messages).toMatchObject([
    { routingKey: 'ann', headers },
    { routingKey: 'eve', headers },
  ])
})

test('a recall starts only what its form shows, and its plan names every consequence', async ({ page, broker }) => {
  const [ann] = await orders(broker, 'planned', 'ann', 'bob', 'eve', 'joe')
  for (let n = 0; n < 4; n++) {
    await bill(broker, 'planned', 'v42', 0)
  }
  const recall = { source: 'planned', target: 'planned', again: true }
  await broker.api('POST', '/v1/republishes', { ...recall, ids: [ann] })
  await bill(broker, 'planned', 'v43', 0)
  await broker.api('POST', '/v1/republishes', { ...recall, ackedBy: 'v42', key: 'bob' })
  await broker.api('PUT', '/v1/channels/planned-audit', { policy: { limit: { messages: 1 } } })
  await broker.api('PUT', '/v1/links', { source: 'planned', target: 'planned-audit' })

  await page.setViewportSize(laptop)
  await page.goto('/republish?source=planned&target=planned&ackedBy=v42&since=2020-12-28T20:48:58Z')
  const form = page.getByRole('region', { name: 'New republish' })
  const destinations = form.getByRole('table', { name: 'Destinations' }).getByRole('row')
  await expect(form).toContainText(/2 messages .* would be published/)
  await expect(form.getByRole('listitem')).toHaveText(['1 left out: still waiting in planned.', '1 left out: recalled before.'])
  await expect(destinations).toHaveText([/Copies/, /planned\s*2/])
  await expectUncut(page)

  await form.getByLabel('Messages recalled before').selectOption('run them once more')
  await form.getByLabel('Linked channels').selectOption('get copies too')
  await expect(form).toContainText('1 message was recalled before, and would run once more.')
  await expect(form.getByRole('row', { name: 'ann v42' })).toContainText('recalled before')
  await expect(form.getByRole('row', { name: 'planned-audit' })).toContainText(/3.*not enough/)
  await expectAccessible(page)
  await form.getByLabel('Linked channels').selectOption('get no copies')

  // An edit takes the button away, and the response to an earlier preview does not bring it back.
  const start = page.getByRole('button', { name: 'Start the recall' })
  await form.getByLabel('Rate per second').fill('100')
  await expect(start).toBeHidden()
  const release = await hold(page, '**/v1/republishes')
  await form.getByRole('button', { name: 'Preview' }).click()
  await form.getByLabel('Routing keys').fill('eve')
  release()
  await expect(form).toContainText('The form has changed.')
  await expect(start).toBeHidden()
  await form.getByRole('button', { name: 'Preview' }).click()
  await start.click()
  const dialog = page.getByRole('dialog')
  await expect(dialog).toContainText('planned gets 1 new message, 100 per second.')
  await dialog.getByRole('button', { name: 'Start the recall' }).click()
  await expect(form).toContainText(/0 messages .* would be published/)
  await expect(dialog).toContainText('1 message republished.')
  const { messages } = await broker.api('GET', '/v1/queues/planned/messages')
  expect(messages).toMatchObject([{ routingKey: 'bob' }, { routingKey: 'eve' }])
  expect((await broker.api('GET', '/v1/channels/planned-audit')).counts.ready).toBe(0)
})

test('a recall of a FIFO queue starts only after a choice about newer messages', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/parcels', { mode: 'fifo' })
  await broker.publish('parcels', { routingKey: 'p1', payload: 'picked up' }, { routingKey: 'p1', payload: 'delivered' })
  await bill(broker, 'parcels', 'v7', 0)
  await bill(broker, 'parcels', 'v8', 0)
  await page.goto('/republish?source=parcels&target=parcels&ackedBy=v7')
  const form = page.getByRole('region', { name: 'New republish' })
  const start = page.getByRole('button', { name: 'Start the recall' })
  await expect(form).toContainText('The copies would be processed after 1 newer message of their keys.')
  await expect(start).toBeDisabled()

  await form.getByLabel('Newer messages of their keys').selectOption('run them again too, in order')
  await expect(form).toContainText('That includes 1 newer message of the selected keys.')
  await start.click()
  await page.getByRole('dialog').getByRole('button', { name: 'Start the recall' }).click()
  await expect(page.getByText('2 messages republished.')).toBeVisible()
  const { messages } = await broker.api('GET', '/v1/queues/parcels/messages?payload=true')
  expect(messages).toMatchObject([{ payload: 'picked up' }, { payload: 'delivered' }])
})

test("a channel's reconciliation links to the flows of its differences, and to a recall", async ({ page, broker }) => {
  const [, forgotten, doubled] = await orders(broker, 'reconciled', 'ann', 'bob', 'eve')
  for (const invoices of [1, 0, 2]) {
    await bill(broker, 'reconciled', 'billing', invoices)
  }
  await page.goto('/channels/reconciled')
  await page.getByRole('link', { name: 'Reconcile' }).click()
  await page.getByLabel('Target').fill('nowhere')
  await page.getByRole('button', { name: 'Reconcile' }).click()
  await expect(page.getByRole('alert')).toContainText('nowhere')
  await page.getByLabel('Target').fill('reconciled-invoices')
  await page.getByRole('button', { name: 'Reconcile' }).click()
  await expect(page.getByText('3 messages checked, with 2 differences.')).toBeVisible()
  await expect(page.getByRole('row', { name: 'missing' })).toContainText(String(forgotten))
  await expectAccessible(page)

  await page.getByRole('row', { name: 'repeated' }).getByRole('link').click()
  await expect(page).toHaveURL(`/messages/${doubled}`)
  await expect(page.getByRole('region', { name: 'Flow' })).toContainText('reconciled-invoices')

  await page.goBack()
  await page.getByRole('link', { name: 'Recall the 1 missing' }).click()
  await expect(page.getByRole('table', { name: 'Selected messages' }).getByRole('row')).toHaveText([/Message/, /bob/])

  await page.goBack()
  await page.getByLabel('Deadline').fill('1h')
  await expect(page.getByRole('link', { name: 'Recall the 1 missing' })).toBeHidden()
  await page.getByRole('button', { name: 'Reconcile' }).click()
  await expect(page.getByRole('row', { name: 'missing' })).toBeVisible()
  await expect(page.getByRole('link', { name: 'Recall the 1 missing' })).toBeHidden()
})
