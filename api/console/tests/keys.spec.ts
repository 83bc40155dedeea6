import { expect, expectAccessible, test } from './broker'

test('a versioned stream lists its keys, and shows the timeline of one', async ({ page, broker }) => {
  const routingKey = '<b>ann/1&2'
  await broker.api('PUT', '/v1/channels/accounts', { kind: 'stream', policy: { versioned: true } })
  await broker.publish('accounts', { routingKey, payload: 100 }, { routingKey: 'bob', payload: 5 }, { routingKey, payload: -70 })
  await page.goto('/channels/accounts?tab=keys')
  await page.getByRole('link', { name: routingKey }).click()
  await expect(page.getByRole('heading', { name: 'Timeline up to version 2' })).toBeVisible()
  await expect(page.locator('td code')).toHaveText(['-70', '100'])
  await expectAccessible(page)
})
