import { expect, expectAccessible, expectLoaded, test } from './broker'

test('every page of the menu opens, has a title, and has no barriers', async ({ page, own: broker }) => {
  await broker.api('PUT', '/v1/channels/orders', {})
  await broker.publish('orders', { payload: 1 }, { payload: 2 })
  await broker.fail('orders', 1, { action: 'deadLetter', reason: 'no stock' })
  await page.goto(broker.url)
  const menu = page.getByRole('navigation', { name: 'Pages' }).getByRole('link')
  await expect(menu).not.toHaveCount(0)
  for (const name of await menu.allTextContents()) {
    await menu.getByText(name, { exact: true }).click()
    await expect(page.getByRole('heading', { level: 1 })).toHaveText(name)
    await expect(page).toHaveTitle(`${name} · Leat`)
    await expectAccessible(page)
  }
})

test('the addresses of earlier releases lead to their pages', async ({ page }) => {
  for (const [from, name] of Object.entries({ '/people': 'Users', '/proof': 'Audit' })) {
    await page.goto(from)
    await expect(page.getByRole('heading', { level: 1 })).toHaveText(name)
    await expect(page.getByRole('link', { name, exact: true })).toHaveAttribute('aria-current', 'page')
  }
})

test('a filter keeps what is typed as soon as it appears', async ({ page }) => {
  await page.addInitScript(() => {
    new MutationObserver((_, observer) => {
      const field = document.querySelector<HTMLInputElement>('input[name=source]')
      if (field) {
        observer.disconnect()
        field.value = 'early'
        field.dispatchEvent(new Event('input', { bubbles: true }))
      }
    }).observe(document, { childList: true, subtree: true })
  })
  await page.goto('/republish')
  await expect(page).toHaveTitle('Republish · Leat')
  await expectLoaded(page)
  await expect(page.getByLabel('Source')).toHaveValue('early')
})

test('the broker goes away, and comes back', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/away', {})
  await page.goto('/channels')
  await expect(page.getByRole('link', { name: 'away' })).toBeVisible()
  await broker.kill()
  await expect(page.getByText('The broker is not responding.')).toBeVisible()
  await expect(page.getByRole('link', { name: 'away' })).toBeVisible()
  await broker.restart()
  await expect(page.getByText('The broker is not responding.')).toBeHidden()
})
