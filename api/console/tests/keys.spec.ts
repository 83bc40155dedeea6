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

test('a timeline warns of versions that a gap in the log has taken, or may hide', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/keys.gaps', { kind: 'stream', policy: { versioned: true } })
  await broker.publish('keys.gaps', { routingKey: 'ann', payload: 100 })
  const address = '/channels/keys.gaps?tab=keys&key=ann'
  const warnings = page.locator('.note.warn', { hasText: 'gap of the log' })
  await page.goto(address)
  await expect(page.getByRole('heading', { name: 'Timeline up to version 1' })).toBeVisible()
  await expect(warnings).toHaveCount(0)

  const { messages } = await broker.api('GET', '/v1/streams/keys.gaps/keys/ann')
  const gaps = [
    { from: 5, to: 5, cause: 'retention', lost: true },
    { from: 4, to: 4, cause: 'erasure' },
    { from: 2, to: 3, cause: 'retention', lost: true },
    { from: 1, to: 1, cause: 'retention' },
  ]
  const json = { version: 6, first: 2, messages: [{ ...messages[0], version: 6 }], gaps, beforeGap: true }
  await page.route('**/v1/streams/keys.gaps/keys/*', (route) => route.fulfill({ json }))
  await page.goto(address)
  await expect(warnings).toHaveText([/may have had later versions/, /^Version 5 was lost/, /^Versions 2 to 3 were lost/])
  await expectAccessible(page)
})
