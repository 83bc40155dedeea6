import { expect, expectAccessible, test } from './broker'

test('a new channel appears in the list and in the graph', async ({ page, broker }) => {
  await broker.leat('channel', 'declare', 'topo.events', '--kind', 'exchange', '--type', 'fanout')
  await page.goto('/channels?search=topo')
  const dialog = page.getByRole('dialog')
  await page.getByRole('button', { name: 'Declare a channel' }).click()
  await dialog.getByLabel('Name').fill('topo.orders')
  await dialog.getByLabel('Kind').selectOption('FIFO queue: keeps the order of each routing key')
  await dialog.getByText('Settings').click()
  await dialog.getByLabel('Max deliveries').fill('3')
  await expect(dialog.getByRole('cell', { name: 'maxDeliveries' })).toBeVisible()
  await dialog.getByRole('button', { name: 'Declare a channel' }).click()
  await expect(dialog.getByText('topo.orders is there.')).toBeVisible()
  await dialog.getByRole('button', { name: 'Close' }).click()
  expect(await broker.api('GET', '/v1/channels/topo.orders')).toMatchObject({ mode: 'fifo', policy: { maxDeliveries: 3 } })
  await expect(page.getByRole('row', { name: /topo.orders FIFO queue/ })).toBeVisible()
  await expectAccessible(page)

  await broker.leat('link', 'declare', 'topo.events', 'topo.orders')
  await page.getByRole('link', { name: 'Graph' }).click()
  await page.getByLabel('Part of the name').fill('TOPO.o')
  await expect(page.getByRole('link', { name: /topo.events/ })).toBeVisible()
  await expectAccessible(page)
  await page.getByRole('link', { name: /topo.orders/ }).click()
  await expect(page.getByRole('heading', { name: 'topo.orders' })).toBeVisible()
})

test('a name may have any characters', async ({ page, broker }) => {
  const name = '100% of "a/b"?c=%2F&d#e'
  await broker.leat('channel', 'declare', name)
  await broker.leat('publish', name, '{"x":1}')
  await page.goto('/channels?search=100%25%20of')
  await page.getByRole('link', { name }).click()
  await expect(page.getByRole('heading', { name })).toBeVisible()
  await page.getByRole('link', { name: 'Messages', exact: true }).last().click()
  await page.reload()
  await expect(page.getByText('{"x":1}').first()).toBeVisible()
  await page.goto(`/log?channel=${encodeURIComponent(name)}`)
  await expect(page.getByRole('row', { name: /message .* published/ })).toBeVisible()
})

test('the overview says what is wrong, and leads there', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/ailing', {})
  await broker.publish('ailing', { payload: 1 })
  await broker.fail('ailing', 1, { action: 'deadLetter', reason: 'no stock' })
  await page.goto('/')
  await expect(page.getByRole('row', { name: /ailing/ })).toBeVisible()
  await expect(page.getByRole('img', { name: /Messages per minute/ })).toBeVisible()
  await expectAccessible(page)
  await page.getByRole('link', { name: /See why/ }).click()
  await expect(page.getByText('no stock').first()).toBeVisible()
})

test('the history of a channel tells who changed what', async ({ page, broker }) => {
  await broker.leat('channel', 'declare', 'story.events', '--kind', 'exchange', '--type', 'topic')
  await broker.leat('channel', 'declare', 'story.orders', '--max-deliveries', '3')
  await broker.leat('link', 'declare', 'story.events', 'story.orders', '--pattern', 'order.#')
  await broker.leat('channel', 'alter', 'story.orders', '--lease', '2m', '--paused', '<b>audit</b>', '--client', 'olga')
  await page.goto('/channels/story.orders')
  await page.getByRole('link', { name: 'History' }).click()
  await expect(page.getByRole('table', { name: 'Changes' }).getByRole('row')).toHaveText([
    /Who/,
    /olga.*Changed channel.*Lease: 30 s +→ 2 min.*<b>audit<\/b>/,
    /Created link story.events -> story.orders topic "order.#"/,
    /Created channel.*Max deliveries: 3/,
  ])
  await expectAccessible(page)
})
