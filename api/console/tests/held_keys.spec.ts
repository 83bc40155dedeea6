import { expect, test } from './broker'

test('a point counts its held keys, and leads to their queue', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/tracked', { kind: 'stream' })
  await broker.api('PUT', '/v1/channels/tracked.parked', { mode: 'fifo' })
  const path = '/v1/streams/tracked/points/tracking'
  await broker.api('PUT', path, {})
  await broker.api('PATCH', path, { parkIn: 'tracked.parked' })
  await broker.publish('tracked.parked', { payload: 1, routingKey: 'a' }, { payload: 2, routingKey: 'b' })
  await page.goto('/channels/tracked?tab=points&point=tracking')
  await expect(page.getByRole('cell', { name: 'holds 2 keys' })).toBeVisible()
  await expect(page.getByText('The point holds 2 keys').getByRole('link')).toHaveText('tracked.parked')
})
