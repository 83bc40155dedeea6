import { expect, test } from './broker'

test('a point counts its held keys, and leads to their queue', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/parcels', { kind: 'stream' })
  await broker.api('PUT', '/v1/channels/parcels.held', { mode: 'fifo' })
  const path = '/v1/streams/parcels/points/tracking'
  await broker.api('PUT', path, {})
  await broker.api('PATCH', path, { parkIn: 'parcels.held' })
  await broker.publish('parcels.held', { payload: 1, routingKey: 'a' }, { payload: 2, routingKey: 'b' })
  await page.goto('/channels/parcels?tab=points&point=tracking')
  await expect(page.getByRole('cell', { name: 'holds 2 keys' })).toBeVisible()
  await expect(page.getByText('The point holds 2 keys').getByRole('link')).toHaveText('parcels.held')
})
