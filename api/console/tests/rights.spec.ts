import { hasRight } from '../src/rights'
import { eventually, expect, test } from './broker'

test('the console and the broker agree on rights, and a reader is offered no command', async ({ page, own: broker }) => {
  const names = ['shop', 'shop.orders', 'shop.orders.eu', 'shops', 'bank.orders']
  await broker.api('POST', '/v1/config/apply', {
    channels: { ...Object.fromEntries(names.map((name) => [name, { mode: 'fifo' }])), 'shop.prices': { kind: 'stream' } },
    links: [{ source: 'shop', target: 'shop.orders' }],
    schedules: { yearly: { cron: '0 0 1 7 *', channel: 'shop.orders', payload: 1 } },
  })
  await broker.leat('point', 'create', 'shop.prices', 'cache')
  const ids = await broker.publish('shop.orders', ...['a', 'b', 'c'].map((routingKey) => ({ routingKey, payload: 1 })))
  await broker.fail('shop.orders', 1, { action: 'deadLetter' })
  await broker.api('POST', '/v1/queues/shop.orders/poll', { lease: '10m' })
  broker.token = (await broker.api('POST', '/v1/users', { name: 'ann', role: 'admin', token: true })).token

  const permissions = [{ rights: ['read'], channels: 'shop.#' }]
  const support = await broker.api('POST', '/v1/users', { name: 'support', role: 'application', permissions, token: true })
  await page.goto(broker.url)
  await page.getByLabel('Password or token').fill(support.token)
  await page.getByRole('button', { name: 'Log in', exact: true }).click()
  await expect(page.getByText('These are the channels on which you have a permission.')).toBeVisible()
  for (const address of [
    '/channels',
    '/schedules',
    '/channels/shop.orders',
    '/channels/shop.orders?tab=settings',
    '/channels/shop.orders?tab=purged',
    '/channels/shop.prices?tab=points&point=cache',
    '/dead-letters?channel=shop.orders',
    ...ids.map((id) => `/messages/${id}`),
  ]) {
    await page.goto(broker.url + address)
    const buttons = page.locator('main button:not(.fold, .copy)').filter({ hasNotText: /View the past|Download|Filter/ })
    expect(await buttons.allTextContents(), address).toEqual([])
    await expect(page.getByRole('alert'), address).toHaveCount(0)
    await expect(page.getByRole('link', { name: /Try it|Republish|Audit/ })).toHaveCount(0)
  }

  // Without the right read on its queue, a dead letter has no page.
  const recovers = [...permissions.map((p) => ({ ...p, channels: 'shops' })), { rights: ['recover'], channels: 'shop.orders' }]
  await broker.api('PATCH', '/v1/users/support', { permissions: recovers })
  for (const address of ['/', '/channels/shop.orders', '/dead-letters?channel=shop.orders']) {
    await page.goto(broker.url + address)
    await expect(page.locator('main')).toContainText('shop.orders')
    await expect(page.locator('main a[href^="/messages/"]'), address).toHaveCount(0)
  }
  await page.goto(`${broker.url}/messages/${ids[0]}`)
  await expect(page.getByRole('alert')).toHaveText('To see this message, you need the right read on its channel.')

  const users = [
    ...['operator', 'auditor', 'monitor', 'application'].map((role) => ({ role, permissions: [] })),
    ...['#', '*', 'shop', 'shop.*', 'shop.#', '#.orders', '*.#.eu'].map((channels, i) => ({
      role: 'application',
      permissions: [{ channels, rights: [i % 2 ? 'cancel' : 'recover', 'read'] }],
    })),
  ]
  for (const [i, user] of users.entries()) {
    const { token } = await broker.api('POST', '/v1/users', { name: `user-${i}`, ...user, token: true })
    const session = { user: `user-${i}`, ...user }
    const allows = async (method: string, path: string): Promise<boolean> =>
      (await fetch(broker.url + path, { method, headers: { Authorization: `Bearer ${token}` } })).status !== 403
    expect(hasRight(session, 'read')).toBe(await allows('GET', '/v1/log'))
    for (const name of names) {
      const about = `${JSON.stringify(user)} on ${name}`
      expect(hasRight(session, 'read', name), about).toBe(await allows('GET', `/v1/queues/${name}/messages`))
      expect(hasRight(session, 'cancel', name), about).toBe(await allows('DELETE', `/v1/queues/${name}/messages/1`))
    }
  }

  await page.goto(broker.url)
  await page.context().clearCookies()
  await expect(page.getByText('Your session has ended.').filter({ visible: true })).toHaveCount(1)
  await page.getByRole('button', { name: 'Log in again' }).click()
  await page.getByLabel('Password or token').fill('wrong')
  await page.keyboard.press('Enter')
  await expect(page.getByRole('alert')).not.toContainText('Your session has ended.')
})

test('a stopped point and a flow link to no message that the user may not read', async ({ page, own: broker }) => {
  await broker.api('POST', '/v1/config/apply', { channels: { orders: {}, invoices: {}, other: {}, prices: { kind: 'stream' } } })
  const [order] = await broker.publish('orders', { payload: 1 })
  const [invoice] = await broker.publish('invoices', { payload: 1, causedBy: [order] })
  const [price] = await broker.publish('prices', { payload: 1 })
  const point = '/v1/streams/prices/points/cache'
  await broker.api('PUT', point, { from: 'earliest' })
  await broker.api('PATCH', point, { maxAttempts: 1 })
  await broker.api('POST', `${point}/fail`, { offset: 0, reason: 'no account' })
  await expect.poll(async () => (await broker.api('GET', '/v1/flows')).flows, eventually).toHaveLength(1)

  broker.token = (await broker.api('POST', '/v1/users', { name: 'ann', role: 'admin', token: true })).token
  const rights = ['configure', 'publish', 'consume', 'recover']
  const permissions = [
    { rights: ['read'], channels: 'other' },
    { rights, channels: '*' },
  ]
  const { token } = await broker.api('POST', '/v1/users', { name: 'bob', role: 'application', permissions, token: true })
  await page.request.post(`${broker.url}/v1/session`, { headers: { Authorization: `Bearer ${token}` } })
  for (const [address, id] of Object.entries({
    '/channels/prices?tab=points&point=cache': price,
    '/channels?view=graph': invoice,
  })) {
    await page.goto(broker.url + address)
    await expect(page.locator('main span.id'), address).toHaveText([String(id)])
    await expect(page.locator('main a[href^="/messages/"]'), address).toHaveCount(0)
    await expect(page.getByRole('alert'), address).toHaveCount(0)
  }
})
