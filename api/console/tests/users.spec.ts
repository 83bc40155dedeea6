import { Broker, expect, expectAccessible, test } from './broker'

test('an administrator lets people in, and each sees only what he may', async ({ page }) => {
  const broker = await Broker.start() // a separate broker: other tests need one without users
  try {
    await broker.api('PUT', '/v1/channels/secret', {})
    await broker.publish('secret', { payload: 1 })
    await broker.api('PUT', '/v1/channels/shop.orders', {})
    await page.goto(`${broker.url}/users`)
    const dialog = page.getByRole('dialog')
    await page.getByRole('button', { name: 'Create a user' }).click()
    await dialog.getByLabel('Name', { exact: true }).fill('ann')
    await dialog.getByLabel('Password').fill('correct horse')
    await dialog.getByRole('button', { name: 'Create a user' }).click()

    // From now on, the broker requires a login.
    await expect(page.getByRole('button', { name: 'Log in', exact: true })).toBeVisible()
    await expectAccessible(page)
    await page.getByLabel('Name', { exact: true }).fill('ann')
    await page.getByLabel('Password or token').fill('wrong')
    await page.getByRole('button', { name: 'Log in', exact: true }).click()
    await expect(page.getByRole('alert')).toBeVisible()
    await page.getByLabel('Password or token').fill('correct horse')
    await page.getByRole('button', { name: 'Log in', exact: true }).click()
    await expect(page.getByRole('heading', { name: 'Users', exact: true })).toBeVisible()

    await page.getByRole('button', { name: 'Create a user' }).click()
    await dialog.getByLabel('Name', { exact: true }).fill('shop')
    await dialog.getByLabel('Role').selectOption('application')
    await dialog.getByLabel('Permissions').fill('publish,read:shop.#')
    await dialog.getByRole('button', { name: 'Create a user' }).click()
    broker.token = (await dialog.locator('code').textContent()) ?? ''
    await dialog.getByRole('button', { name: 'Close' }).click()
    await expect(page.getByRole('cell', { name: 'publish,read:shop.#' })).toBeVisible()
    expect(await broker.api('GET', '/v1/session')).toMatchObject({ user: 'shop', role: 'application' })
    await expectAccessible(page)

    await page.getByRole('button', { name: 'Log out' }).click()
    await page.getByLabel('Password or token').fill(broker.token)
    await page.getByRole('button', { name: 'Log in', exact: true }).click()
    await broker.publish('shop.orders', { payload: 1 })
    await page.getByRole('link', { name: 'Channels', exact: true }).click()
    await expect(page.getByRole('link', { name: 'shop.orders' })).toBeVisible()
    await expect(page.getByRole('link', { name: 'secret' })).toBeHidden()
    await page.getByRole('link', { name: 'Overview' }).click()
    await expect(page.getByText('These are the channels on which you have a permission.')).toBeVisible()
    await expect(page.getByRole('row', { name: /shop.orders/ })).toBeVisible()
    await expect(page.getByText('secret')).toBeHidden()
    await expect(page.getByRole('alert')).toBeHidden()
  } finally {
    await broker.remove()
  }
})

test('an auditor sees the users, and logs in without a refusal', async ({ page, own }) => {
  own.token = (await own.api('POST', '/v1/users', { name: 'ann', role: 'admin', token: true })).token
  const { token } = await own.api('POST', '/v1/users', { name: 'audit', role: 'auditor', token: true })
  await page.goto(own.url)
  await page.getByLabel('Password or token').fill(token)
  await page.getByRole('button', { name: 'Log in', exact: true }).click()
  await page.getByRole('link', { name: 'Users', exact: true }).click()
  await expect(page.getByRole('link', { name: 'ann', exact: true })).toBeVisible()
  await expect(page.getByRole('main').getByRole('button')).toHaveCount(0)
  expect((await own.api('GET', '/v1/events?kind=access.denied')).events).toEqual([])
})
