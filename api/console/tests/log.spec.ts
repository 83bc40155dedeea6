import { expect, expectAccessible, speed, test } from './broker'

test('the log follows live, stands still, and tells all of an event', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/log.orders', {})
  await page.goto('/log')
  await page.getByRole('textbox', { name: 'Channel' }).fill('log.orders')
  await page.getByRole('button', { name: 'Filter' }).click()
  const rows = page.getByRole('table').getByRole('row')
  await expect(rows).toHaveCount(2)
  const [first] = await broker.publish('log.orders', { payload: { order: 4711 } })
  await expect(rows.nth(1)).toContainText(`message ${first} published by test`)
  await expect(rows).toHaveCount(3)

  await page.getByRole('link', { name: 'Pause' }).click()
  await expect(page.getByText('Newer events are left out.')).toBeVisible()
  await broker.fail('log.orders', 1, { reason: 'no stock', delay: '1h' })
  await page.reload()
  await expect(rows).toHaveCount(3)
  await page.getByRole('link', { name: 'Follow' }).click()
  await expect(rows.nth(1)).toContainText('failed at test')
  await expect(rows.nth(1)).toContainText('no stock')
  await expectAccessible(page)

  await page.getByLabel('Kind').selectOption('failures')
  await expect(rows).toHaveCount(2)
  await rows.getByRole('link', { name: /^Event/ }).click()
  await expect(page.getByRole('dialog')).toContainText('"kind": "message.retried"')
  await expectAccessible(page)
  await page.keyboard.press('Escape')
  await expect(page.getByRole('dialog')).toBeHidden()
})

test('the log stays short however fast it grows, and asks nothing while nobody looks', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/log.busy', {})
  await page.goto('/log?channel=log.busy')
  const rows = page.getByRole('table').getByRole('row')
  await expect(rows).toHaveCount(2)
  let last = 0
  for (let i = 0; i < 5; i++) {
    const ids = await broker.publish('log.busy', ...Array.from({ length: 1000 }, (_, n) => ({ payload: n })))
    last = ids.at(-1) as number
  }
  await expect(rows.nth(1)).toContainText(`message ${last} published`)
  await expect(rows).toHaveCount(101)
  await page.getByRole('link', { name: 'Older events' }).click()
  await expect(rows.nth(1)).toContainText(`message ${last - 100} published`)

  await page.getByRole('link', { name: 'Follow' }).click()
  await expect(rows.nth(1)).toContainText(`message ${last} published`)
  await page.waitForResponse('**/v1/events?*') // a visible page does poll
  // Count requests inside the page, because the test could be notified of an earlier request arbitrarily late.
  const asked = await page.evaluate(
    async (twoIntervals) => {
      Object.defineProperty(document, 'visibilityState', { value: 'hidden' })
      dispatchEvent(new Event('visibilitychange'))
      let asked = 0
      const plain = window.fetch
      window.fetch = (...request) => {
        asked++
        return plain(...request)
      }
      await new Promise((resolve) => setTimeout(resolve, twoIntervals))
      return asked
    },
    (2 * 5000) / speed,
  )
  expect(asked).toBe(0)
})

test('the log and the history of a message give the whole time in a tooltip', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/log.times', {})
  const [id] = await broker.publish('log.times', { payload: 1 })
  const { publishedAt } = await broker.api('GET', `/v1/messages/${id}`)
  await page.goto('/log?channel=log.times')
  await expect(page.getByRole('row', { name: /published/ }).locator('time')).toHaveAttribute('title', publishedAt)
  await page.goto(`/messages/${id}`)
  await expect(page.locator('.life time')).toHaveAttribute('title', publishedAt)
})

test('a filter searches on by itself, and says how far back it is', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/log.rare', {})
  await broker.publish('log.rare', { payload: 1, routingKey: 'log.old' }, { payload: 2, routingKey: 'log.old' })
  await broker.publish('log.rare', { payload: 3, routingKey: 'log.old' })
  // Each page has one event, as if the others were far back in the history, and the last one takes a while.
  const last = Promise.withResolvers<void>()
  let pages = 0
  await page.route('**/v1/events?*routingKey*', async (route) => {
    if (++pages === 3) {
      await last.promise
    }
    await route.continue({ url: route.request().url().replace('limit=100', 'limit=1') })
  })
  await page.goto('/log?routingKey=log.old')
  await expect(page.getByText(/Searching older events, back to \d/)).toBeVisible()
  last.resolve()
  await expect(page.getByRole('table').getByRole('row')).toHaveCount(4)
  await expect(page.getByText('Searching older events')).toBeHidden()
})

test('the log says what was done to a user, a schedule or a point, and tells a move from a return', async ({
  page,
  own: broker,
}) => {
  await broker.api('POST', '/v1/config/apply', { channels: { errors: {}, work: {}, prices: { kind: 'stream' } } })
  const schedule = { cron: '0 0 1 7 *', channel: 'work', payload: 1 }
  await broker.api('PUT', '/v1/schedules/yearly', schedule)
  await broker.api('PATCH', '/v1/schedules/yearly', { paused: 'audit' })
  await broker.api('PUT', '/v1/schedules/yearly', { ...schedule, payload: 2 })
  await broker.api('PATCH', '/v1/schedules/yearly', { paused: '' })
  await broker.leat('point', 'create', 'prices', 'cache')
  await broker.publish('prices', { payload: 1 })
  await broker.leat('point', 'fail', 'prices', 'cache', '0', '--reason', 'timeout')
  await broker.api('PATCH', '/v1/streams/prices/points/cache', { paused: 'repair' })
  await broker.leat('point', 'skip', 'prices', 'cache', '0')
  await broker.api('PATCH', '/v1/streams/prices/points/cache', { partitions: 2 })
  await broker.api('PATCH', '/v1/streams/prices/points/cache', { paused: '' })
  const [id] = await broker.publish('errors', { payload: 1 })
  await broker.api('POST', '/v1/queues/errors/dead-letters/return', { all: true, to: 'work' })
  broker.token = (await broker.api('POST', '/v1/users', { name: 'ann', role: 'admin', token: true })).token
  await broker.api('POST', '/v1/users', { name: 'bob', role: 'auditor', token: true })
  await broker.api('PATCH', '/v1/users/bob', { disabled: true })
  await page.setExtraHTTPHeaders({ Authorization: `Bearer ${broker.token}` })
  await broker.api('POST', '/v1/users/bob/tokens', { label: 'brief', ttl: '1ms' })
  await page.goto(`${broker.url}/users`)
  await expect(page.getByRole('row', { name: /expired/ })).toHaveText([/brief/])
  await page.goto(`${broker.url}/log`)
  for (const sentence of ['user bob altered by ann', 'token of bob created by ann', `message ${id} moved by test, to work`]) {
    await expect(page.getByRole('table')).toContainText(sentence)
  }
  await expect(page.getByRole('cell', { name: /^(schedule|point) (?!.*(created|committed|placed))/ })).toHaveText([
    'point cache resumed by test',
    'point cache scaled to 2 partitions by test',
    /^point cache moved past offset 0, which was skipped by (?!.*repair)/,
    'point cache paused by test: repair',
    /^point cache will retry offset 0, as reported by .*: timeout/,
    'schedule yearly resumed by test',
    'schedule yearly declared by test',
    'schedule yearly paused by test: audit',
    'schedule yearly declared by test',
  ])
})
