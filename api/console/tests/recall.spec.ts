import { type Broker, eventually, expect, expectAccessible, expectFits, phone, test } from './broker'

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
  await page.getByRole('button', { name: 'Reconcile' }).click()
  await expect(page.getByRole('row', { name: 'missing' })).toBeVisible()
  await expect(page.getByRole('link', { name: 'Recall the 1 missing' })).toBeHidden()
})
