import { expect, expectAccessible, test } from './broker'

test('a log without a seal says whether the broker will seal it', async ({ page, broker }) => {
  const log = await broker.api('GET', '/v1/log')
  for (const [json, advice] of [
    [{ ...log, seal: undefined }, 'wait until the broker seals it'],
    [{ ...log, seal: undefined, sealing: undefined }, 'start the broker with --seal 1m'],
  ]) {
    await page.route('**/v1/log', (route) => route.fulfill({ json }))
    await page.goto('/audit')
    await expect(page.getByText('The log has no seal yet.')).toContainText(advice)
  }
})

test('the chain proves that nobody changed the log', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/proven', {})
  const [id] = await broker.publish('proven', { payload: 1 })
  await page.goto('/audit')
  const dialog = page.getByRole('dialog')
  await page.getByRole('button', { name: 'Seal now' }).click()
  await dialog.getByRole('button', { name: 'Seal now' }).click()
  await expect(dialog.getByText('The log is sealed up to')).toBeVisible()
  await dialog.getByRole('button', { name: 'Close' }).click()
  const { seal } = await broker.api('GET', '/v1/log')
  await page.getByLabel('Digest that you wrote down').fill(seal.digest)
  await page.getByRole('button', { name: 'Verify' }).click()
  const verdict = page.getByText('Nobody has changed the log')
  await expect(verdict).toContainText('one of them with your digest')
  await expectAccessible(page)

  // The result refers to the digest that was checked, even if the field changes afterwards.
  await page.getByLabel('Digest that you wrote down').clear()
  await page.getByRole('button', { name: 'Verify' }).click()
  await expect(verdict).not.toContainText('your digest')
  await page.getByLabel('Digest that you wrote down').fill(seal.digest)
  await expect(verdict).not.toContainText('your digest')

  const change = (actor: string) =>
    broker.sql(`set session_replication_role = replica; update leat.events set actor = '${actor}' where position = ${id}`)
  const { events } = await broker.api('GET', `/v1/events?messageId=${id}`)
  await change('somebody else')
  await page.getByRole('button', { name: 'Verify' }).click()
  await expect(page.getByText('Somebody has changed the log.')).toBeVisible()
  await change(events[0].actor)
})

test('a replay counts first, and then publishes again', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/replayed', {})
  await broker.api('PUT', '/v1/channels/replayed-check', {})
  await broker.publish('replayed', ...['a', 'a', 'b'].map((routingKey) => ({ routingKey, payload: 1 })))
  await page.goto('/republish')
  await page.getByLabel('Source').fill('replayed')
  await page.getByLabel('Target').fill('replayed-check')
  await page.getByLabel('Routing keys').fill('a')
  await page.getByRole('button', { name: 'Preview' }).click()
  await expect(page.getByText('2 messages')).toBeVisible()
  expect((await broker.api('GET', '/v1/channels/replayed-check')).counts.ready).toBe(0)

  await page.getByRole('button', { name: 'Start the republish' }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Start the republish' }).click()
  await expect(page.getByText('2 messages republished.')).toBeVisible()
  expect((await broker.api('GET', '/v1/channels/replayed-check')).counts.ready).toBe(2)
  await page.getByRole('button', { name: 'Close' }).click()
  await expect(page.getByRole('cell', { name: 'finished' })).toBeVisible()
  await expectAccessible(page)
})
