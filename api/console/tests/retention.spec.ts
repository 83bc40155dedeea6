import { join } from 'node:path'
import { expect, expectAccessible, test } from './broker'

test('after retention, pages say what they lack, and a filter reads on in the archive', async ({ page, own }) => {
  await own.api('PUT', '/v1/channels/orders', {}, 'bob')
  const { seal } = await own.api('POST', '/v1/log/seal')
  await own.sql(`select setval('leat.position_seq', min(high)), leat.make_partitions() from leat.partitions`)
  await own.api('PUT', '/v1/channels/later', {})
  // Retention runs when the broker starts, and waits for the archive and the projections.
  await expect(async () => {
    await own.kill('SIGTERM')
    await own.restart('--archive', join(own.data, 'archive'), '--archive-interval', '200ms', '--log-retention', '1ms')
    await expect.poll(async () => (await own.api('GET', '/v1/log')).begin, { timeout: 3000 }).toBeGreaterThan(1)
  }).toPass()

  for (const path of ['/log?actor=bob', '/channels/orders?tab=history']) {
    await page.goto(own.url + path)
    await expect(page.getByRole('table')).toContainText('bob')
    await expect(page.getByText('Retention has dropped')).toBeHidden()
    await expectAccessible(page)
  }
  await page.goto(`${own.url}/log`)
  await expect(page.getByText('Retention has dropped')).toBeVisible()

  // Counts outlast their events, but consumers and failures do not.
  const note = page.getByText('Retention has dropped the summaries')
  await page.goto(own.url)
  await expect(page.getByRole('img', { name: /^Messages per minute/ })).toBeVisible()
  await expect(note).toHaveCount(0)
  await page.goto(`${own.url}/channels/orders`)
  await expect(note).toHaveCount(2)

  await page.goto(`${own.url}/audit`)
  await page.getByLabel('Digest that you wrote down').fill(seal.digest)
  await page.getByRole('button', { name: 'Verify' }).click()
  await expect(page.getByText('retention may have dropped')).toBeVisible()
})
