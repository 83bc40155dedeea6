import { Broker, expect, expectAccessible, expectFits, phone, test } from './broker'
import { startIssuer } from './issuer'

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

    await expect(dialog).toContainText('ann can log in now.')
    await dialog.getByRole('button', { name: 'Close' }).click()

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
    await dialog.getByLabel('Permissions').fill('publish,read:shop.#; cancel:my mails consume:mails')
    await dialog.getByRole('button', { name: 'Create a user' }).click()
    broker.token = (await dialog.locator('code').textContent()) ?? ''
    await dialog.getByRole('button', { name: 'Close' }).click()
    await expect(page.getByText('publish,read:shop.#', { exact: true })).toBeVisible()
    const session = await broker.api('GET', '/v1/session')
    expect(session).toMatchObject({ user: 'shop', role: 'application' })
    expect(session.permissions.map((p: { channels: string }) => p.channels).sort()).toEqual(['mails', 'my mails', 'shop.#'])
    await expectAccessible(page)
    await page.setViewportSize(phone)
    await expectFits(page)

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

test('the token of the first user stays until it is dismissed, and an auditor logs in without a refusal', async ({
  page,
  own,
}) => {
  await page.goto(`${own.url}/users`)
  const dialog = page.getByRole('dialog')
  await page.getByRole('button', { name: 'Create a user' }).click()
  await dialog.getByLabel('Name', { exact: true }).fill('ann')
  await dialog.getByRole('button', { name: 'Create a user' }).dblclick({ delay: 100 })
  await expect(page.getByLabel('Password or token')).toBeAttached()
  for (const key of ['Enter', 'Escape', 'Escape']) {
    await page.keyboard.press(key)
    await expect(page.locator('dialog:modal')).toContainText('It is the only way to log in.')
  }
  own.token = (await dialog.locator('code').textContent()) ?? ''
  await dialog.getByRole('button', { name: 'Close' }).click()

  const { token } = await own.api('POST', '/v1/users', { name: 'audit', role: 'auditor', token: true })
  const refusals = async () => (await own.api('GET', '/v1/events?kind=access.denied')).events
  const earlier = await refusals() // of the page that has created the first user
  await page.goto(own.url)
  await page.getByLabel('Password or token').fill(token)
  await page.getByRole('button', { name: 'Log in', exact: true }).click()
  await page.getByRole('link', { name: 'Users', exact: true }).click()
  await expect(page.getByRole('link', { name: 'ann', exact: true })).toBeVisible()
  await expect(page.getByRole('main').getByRole('button')).toHaveCount(0)
  expect(await refusals()).toEqual(earlier)

  await page.context().clearCookies() // the session has ended
  await page.getByRole('button', { name: 'Log out' }).click()
  await expect(page.getByLabel('Password or token')).toBeVisible()
})

test('a person logs in at an OIDC issuer, and comes back to the page', async ({ page, own }) => {
  using issuer = await startIssuer({ sub: 'carol', groups: ['platform'] })
  own.token = (await own.api('POST', '/v1/users', { name: 'ann', role: 'admin', token: true })).token
  await own.api('POST', '/v1/users', { name: 'platform', role: 'operator', claims: ['groups=platform'] })
  await own.api('PUT', '/v1/channels/orders', {})
  await own.kill()
  await own.restart('--oidc-issuer', issuer.url)

  const address = `${own.url}/channels/orders?tab=try`
  await page.goto(address)
  await page.getByRole('link', { name: 'Log in with single sign-on' }).dispatchEvent('click') // click would wait for the console
  await page.getByRole('link', { name: 'Allow' }).click()
  await expect(page).toHaveURL(address)
  await expect(page.getByRole('banner')).toContainText('oidc:carol operator')
  await page.getByRole('button', { name: 'Publish' }).click()
  await expect(page.getByText('is published to orders')).toBeVisible()
  expect((await own.api('GET', '/v1/events?kind=message.published')).events).toMatchObject([{ actor: 'oidc:carol/console' }])

  await page.getByRole('button', { name: 'Log out' }).click()
  await expect(page.getByRole('link', { name: 'Log in with single sign-on' })).toBeVisible()
})
