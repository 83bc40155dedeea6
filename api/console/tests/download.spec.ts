import { readFile } from 'node:fs/promises'
import { expect, test } from './broker'

test('the log, a search and dead letters are saved whole, or not at all', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/csv.orders', {})
  await broker.publish('csv.orders', ...Array.from({ length: 120 }, () => ({ payload: 'Jürgen', routingKey: '=2+3' })))
  await broker.fail('csv.orders', 120, { action: 'deadLetter' })
  const button = page.getByRole('button', { name: 'Download CSV' })
  for (const address of [
    '/log?channel=csv.orders',
    '/find?text=Jürgen&channels=csv.orders',
    '/dead-letters?channel=csv.orders',
  ]) {
    await page.goto(address)
    const [download] = await Promise.all([page.waitForEvent('download'), button.click()])
    const file = await readFile(await download.path(), 'utf8')
    expect(file[0]).toBe('\ufeff')
    expect(file.match(/"'=2\+3".*Jürgen/g)).toHaveLength(120)
  }

  await page.evaluate(() => {
    const plain = window.fetch
    window.fetch = async (...request) => {
      const response = await plain(...request)
      if (!new Headers(request[1]?.headers).get('Accept')?.startsWith('text/csv')) {
        return response
      }
      // All rows arrive, and the proxy ends its response properly. Only the broker's last frame is missing.
      return new Response((await response.text()).replace(/.*\n$/, ''), response)
    }
  })
  await button.click()
  await expect(page.getByRole('alert')).toHaveText(/^Nothing was saved. The response was cut off.* a proxy may limit/)
})
