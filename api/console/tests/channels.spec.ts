import { cellsOf, eventually, expect, expectAccessible, expectFits, laptop, phone, test } from './broker'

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
  await page.getByRole('button', { name: 'Declare a channel' }).click()
  await dialog.getByLabel('Name').fill('topo.orders')
  await expect(dialog).toContainText('The channel topo.orders exists.')
  await expect(dialog.getByRole('button', { name: 'Declare a channel' })).toBeDisabled()
  await page.keyboard.press('Escape')
  await expectAccessible(page)

  await broker.leat('link', 'declare', 'topo.events', 'topo.orders')
  await page.getByRole('link', { name: 'Graph' }).click()
  await page.getByLabel('Part of the name').fill('TOPO.o')
  await expect(page.getByRole('link', { name: /topo.events/ })).toBeVisible()
  await expectAccessible(page)
  await page.getByRole('link', { name: /topo.orders/ }).click()
  await expect(page.getByRole('heading', { name: 'topo.orders' })).toBeVisible()
})

test('the bars of queues have one scale, and a phone shows their counts', async ({ page, broker }) => {
  for (const length of [3, 300, 600]) {
    await broker.api('PUT', `/v1/channels/depth.${length}`, {})
    await broker.publish(`depth.${length}`, ...Array.from({ length }, (_, payload) => ({ payload })))
  }
  await page.setViewportSize(phone)
  await page.goto('/channels?search=depth.')
  await expect(cellsOf(page.getByRole('row', { name: /depth.300/ }), 'Waiting')).toHaveText('300')
  const widths = await page.locator('.level span').evaluateAll((bars) => bars.map((bar) => bar.clientWidth))
  expect(widths).toEqual([3, 60, 120])
  await expectFits(page)
})

test('the list shows consumers and rates, without a request for each channel', async ({ page, own: broker }) => {
  await broker.api('POST', '/v1/config/apply', {
    channels: { events: { kind: 'exchange', type: 'fanout' }, trail: { kind: 'stream' }, orders: {}, idle: {} },
    links: ['orders', 'trail'].map((target) => ({ source: 'events', target })),
  })
  await broker.publish('events', ...Array.from({ length: 600 }, (_, payload) => ({ payload })))
  const { deliveries } = await broker.api('POST', '/v1/queues/orders/poll', { max: 30 })
  const receipts = deliveries.map((d: { receipt: string }) => d.receipt)
  const { position } = await broker.api('POST', '/v1/queues/orders/ack', { receipts })
  await broker.api('GET', `/v1/stats?minPosition=${position}&wait=1m`)
  const asked = new Set<string>()
  page.on(
    'request',
    (request) => /^\/v1\/(channels|stats|consumers)/.test(new URL(request.url()).pathname) && asked.add(request.url()),
  )

  await page.setViewportSize(laptop)
  await page.goto(`${broker.url}/channels`)
  const cells = (name: string) => cellsOf(page.getByRole('row', { name }), 'Consumers', 'In/s', 'Out/s')
  const some = /^([5-9](\.\d)?|10)$/ // 600 messages in 60 to 120 seconds
  await expect(cells('orders')).toHaveText(['0', some, /^0\.[2-5]\d?$/])
  await expect(cells('events')).toHaveText(['', some, ''])
  await expect(cells('trail')).toHaveText(['', some, ''])
  await expect(cells('idle')).toHaveText(['0', '0', '0'])
  expect(asked.size).toBe(1)
  await expectFits(page)
  await expectAccessible(page)

  const consumer = broker.leat('consume', 'idle', '--count', '1')
  await expect(cells('idle').first()).toHaveText('1', eventually)
  await broker.api('POST', '/v1/projections/statistics/stop')
  await broker.publish('idle', { payload: 1 })
  await consumer
  await broker.age('2 min')
  await expect(page.getByText('the statistics are more than a minute behind')).toBeVisible()
  await expect(cells('orders')).toHaveText(['0', '', ''])
})

test('filters find a name in any case, and what is paused', async ({ page, broker }) => {
  const schedule = { cron: '0 0 29 2 *', channel: 'Größe.busy', payload: 1 }
  await broker.api('POST', '/v1/config/apply', {
    channels: { 'Größe.busy': {}, 'Größe.held': { policy: { paused: 'the bank is down' } }, 'Größe.trail': { kind: 'stream' } },
    points: [{ stream: 'Größe.trail', point: 'sizes' }],
    schedules: { 'Größe.busy': schedule, 'Größe.held': schedule },
  })
  await broker.api('PATCH', '/v1/streams/Größe.trail/points/sizes', { paused: 'migration' })
  await broker.api('PATCH', '/v1/schedules/Größe.held', { paused: 'holidays' })
  await page.goto('/schedules')
  await page.getByLabel('Part of the name').fill('GRÖSS')
  await expect(cellsOf(page, 'Name')).toHaveText(['Größe.busy', 'Größe.held'])
  await page.getByLabel('State').selectOption('paused')
  await expect(cellsOf(page, 'Name')).toHaveText(['Größe.held'])

  await page.goto('/channels?search=GRÖ')
  await expect(cellsOf(page, 'Name')).toHaveCount(3)
  await page.getByLabel('State').selectOption('paused')
  await expect(cellsOf(page, 'Name')).toHaveText([/held.*paused: the bank is down/, /trail.*1 point paused/])
  await page.getByRole('link', { name: '1 point paused' }).click()
  await expect(cellsOf(page, 'State')).toHaveText('paused: migration')
})

test('a name may have any characters', async ({ page, broker }) => {
  const name = '100% of "a/b"?c=%2F&d#e'
  await broker.leat('channel', 'declare', name)
  await broker.leat('publish', name, '{"x":1}')
  await page.goto('/channels?search=100%25%20of')
  await page.getByRole('link', { name }).click()
  await expect(page.getByRole('heading', { name })).toBeVisible()
  await page.getByLabel(`Views of ${name}`).getByRole('link', { name: 'Messages' }).click()
  await page.reload()
  await expect(page.getByText('{"x":1}').first()).toBeVisible()
  await page.goto(`/log?channel=${encodeURIComponent(name)}`)
  await expect(page.getByRole('row', { name: /message .* published/ })).toBeVisible()
  await page.goto('/channels/%E0')
  await expect(page.getByRole('heading', { name: 'There is no such page' })).toBeVisible()
})

test('a graph of 1,500 channels is explored by search and neighbourhood', async ({ page, own: broker }) => {
  // One exchange feeds 15 regional exchanges, each of which feeds 100 queues. For speed, the queues are cloned from the
  // first one in SQL.
  const exchange = { kind: 'exchange', type: 'fanout' }
  const regions = Array.from({ length: 15 }, (_, n) => `region.${n}`)
  await broker.api('POST', '/v1/config/apply', {
    channels: { 'shop.1000': {}, ...Object.fromEntries(['hub', ...regions].map((name) => [name, exchange])) },
    links: regions.map((target) => ({ source: 'hub', target })),
  })
  await broker.sql(`set session_replication_role = replica;
    insert into leat.channels overriding system value
    select copy.* from leat.channels c, generate_series(1001, 2499) n,
      jsonb_populate_record(c, jsonb_build_object('id', n, 'name', 'shop.' || n)) copy
    where c.name = 'shop.1000';
    insert into leat.links (source_id, target_id, match, enabled, declared_at)
    select r.id, c.id, 'all', true, now() from generate_series(1000, 2499) n
    join leat.channels c on c.name = 'shop.' || n
    join leat.channels r on r.name = 'region.' || (n - 1000) / 100`)

  await page.goto(`${broker.url}/channels?view=graph`)
  await expect(page.getByText('300 of 1,516 channels with links')).toBeVisible()
  await page.getByLabel('Part of the name').fill('SHOP.2499')
  const graph = page.getByRole('region', { name: 'Channels and their links' })
  await expect(graph.locator('.name')).toHaveText(['hub', 'region.14', 'shop.2499'])
  await expectAccessible(page)

  await graph.getByRole('link', { name: '+99 neighbours of region.14' }).click()
  await expect(page.getByText('102 of 1,516 channels with links')).toBeVisible()
  await graph.getByRole('button', { name: 'shop.2400 and 99 like it' }).click()
  await expect(graph.locator('.name')).toHaveCount(102)
  await graph.getByRole('link', { name: /^shop.2450/ }).click()
  await page.getByRole('link', { name: 'Settings' }).click()
  await page.getByRole('link', { name: 'Show in the graph' }).click()
  await expect(graph.locator('.name')).toHaveText(['hub', 'region.14', 'shop.2450'])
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

test('the history shows long values in full, and small changes exactly', async ({ page, broker }) => {
  const payload = (end: string) => ({ note: `${'x'.repeat(400)}${end}` })
  await broker.api('PUT', '/v1/channels/exact', { policy: { limit: { bytes: 1_000_000 } } })
  await broker.api('PATCH', '/v1/channels/exact', { policy: { limit: { bytes: 1_040_000 } } })
  for (const end of ['before', 'after']) {
    await broker.api('PUT', '/v1/schedules/exact', { cron: '0 0 29 2 *', channel: 'exact', payload: payload(end) })
  }
  await page.goto('/channels/exact?tab=history')
  const changes = page.getByRole('table', { name: 'Changes' })
  await expect(changes).toContainText(`${JSON.stringify(payload('before'))} → ${JSON.stringify(payload('after'))}`)
  await expect(changes).toContainText('Limit bytes: 1000000 → 1040000')
  await expectFits(page)
})
