import { join } from 'node:path'
import { expect, expectAccessible, test } from './broker'

test('exact matches in the archive come before the scan, and stay on top', async ({ page, own }) => {
  await own.api('PUT', '/v1/channels/orders', { policy: { dedupWindow: '1ms' } })
  const exact = await own.publish(
    'orders',
    { payload: 'by key', routingKey: 'no-4711' },
    { payload: 'by dedup ID', dedupId: 'no-4711' },
    { payload: 'by header', headers: { order: { numbers: ['no-4711'] } } },
  )
  await own.publish('orders', { payload: 'a newer note on no-4711' })
  await own.leat('consume', 'orders', '--count', '4')
  await own.api('POST', '/v1/log/seal')
  await own.sql(`select setval('leat.position_seq', min(high)), leat.make_partitions() from leat.partitions`)
  await own.api('PUT', '/v1/channels/later', {})
  // Retention runs when the broker starts, and waits for the archive and the projections.
  await expect(async () => {
    await own.kill('SIGTERM')
    await own.restart('--archive', join(own.data, 'archive'), '--archive-interval', '200ms', '--log-retention', '1ms')
    await expect.poll(async () => (await own.api('GET', '/v1/log')).begin, { timeout: 3000 }).toBeGreaterThan(Math.max(...exact))
  }).toPass()

  const scan = Promise.withResolvers<void>()
  await page.route('**/v1/find*', async (route) => {
    if (route.request().postDataJSON().text) {
      await scan.promise
    }
    await route.continue()
  })
  const opened = page.goto(`${own.url}/find?text=no-4711`)
  const rows = page.getByRole('table').locator('tbody tr')
  const first = [/Exact match.*by header/, /Exact match.*by dedup ID/, /Exact match.*by key/]
  await expect(rows).toHaveText(first)
  scan.resolve()
  await opened
  await expect(rows).toHaveText([/Exact match/, /Exact match/, /Exact match.*by key/, /a newer note/])
  await expect(page.getByText('The whole log is searched.')).toBeVisible()
  await expectAccessible(page)
})

test('a search understands how people write IDs and fields, and follows a command in another tab', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/find.typed', {})
  const [id] = await broker.publish('find.typed', { payload: { order: { id: 815_4711 } }, headers: { shop: 'north' } })
  const row = page.getByRole('row', { name: /find\.typed/ })
  const searches: Record<string, string>[] = [
    { text: `#${id}` },
    { text: '"8154711"' },
    { text: 'order.id = 8154711' },
    { header: 'shop = "north"' },
    { payload: 'order.id = 8154711' },
  ]
  for (const search of searches) {
    await page.goto(`/find?${new URLSearchParams(search)}`)
    await expect(row).toContainText('ready')
  }

  const other = await page.context().newPage()
  await other.goto(`/messages/${id}`)
  await other.getByRole('button', { name: /^Cancel/ }).click()
  await other.getByRole('dialog').locator('button[type=submit]').click()
  await page.bringToFront()
  await expect(row).toContainText('cancelled')
  await expect(row).toContainText('8154711')
})
