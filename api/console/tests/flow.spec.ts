import { expect, expectAccessible, expectFits, hold, phone, test } from './broker'

test('the failed and the slow step stand out in a flow, which the graph of the channels shows too', async ({
  page,
  own: broker,
}) => {
  await broker.api('POST', '/v1/config/apply', {
    channels: { shop: { kind: 'exchange', type: 'fanout' }, orders: {}, invoices: {}, mails: {}, other: {} },
    links: [{ source: 'shop', target: 'orders' }],
  })
  const handle = async (queue: string, channel: string) => {
    const { deliveries } = await broker.api('POST', `/v1/queues/${queue}/poll`, {})
    const ack = [{ queue, receipts: [deliveries[0].receipt] }]
    const { publish } = await broker.api('POST', '/v1/transactions', { ack, publish: [{ channel, messages: [{ payload: 1 }] }] })
    return publish[0].messages[0].messageId
  }
  const [order] = await broker.publish('shop', { payload: { total: 9 }, routingKey: 'ann', headers: { type: 'Placed' } })
  const invoice = await handle('orders', 'invoices')
  await broker.age('10 min')
  const mail = await handle('invoices', 'mails')
  await broker.fail('mails', 1, { action: 'deadLetter', reason: 'no such mailbox' })
  const [alone] = await broker.publish('other', { payload: 1 })

  await page.goto(`${broker.url}/messages/${order}`)
  const flow = page.getByRole('region', { name: 'Flow', exact: true })
  await expect(flow).toContainText(`Message ${mail} failed in mails. The slowest step is message ${invoice} in invoices.`)
  const steps = flow.getByRole('list', { name: 'Timeline' }).getByRole('listitem')
  await expect(steps).toHaveText([/shop routed/, /orders acked/, /invoices acked.*slowest: waited 10 min/, /mails dead letter/])
  await expect(steps.first()).toContainText(/Placed, key ann, by \S+ \{"total":9\}/)
  await expect(flow.locator('g title')).toHaveText([/was copied to/, / caused /, `${invoice} caused ${mail}`])
  await expectAccessible(page)

  await flow.locator('.node.slow').click()
  await expect(page.getByRole('heading', { name: `Message ${invoice}` })).toBeVisible()
  await expect(steps).toHaveCount(4)
  const release = await hold(page, '**/flow?scope=descendants*')
  await page.getByLabel('Part of the flow').selectOption('What followed from it')
  await expect(flow.getByText('Loading…')).toBeVisible() // the previous scope's result must not linger
  release()
  await expect(steps).toHaveText([/invoices/, /mails/])

  await page.goto(`${broker.url}/messages/${alone}`)
  await expect(page.locator('.life li')).toHaveCount(1)
  await expect(flow).toHaveCount(0)

  await expect.poll(async () => (await broker.api('GET', '/v1/flows')).flows).toHaveLength(2)
  await page.goto(`${broker.url}/channels?view=graph`)
  const graph = page.getByRole('region', { name: 'Channels and their links' })
  await expect(graph.locator('.observed')).toHaveCount(2)
  await expect(graph.getByRole('link', { name: /^mails.*1 dead/ })).toBeVisible()
  await expectAccessible(page)
  await page.getByLabel('Observed flows (dotted)').uncheck()
  await expect(graph.locator('.name')).toHaveCount(2)

  await page.setViewportSize(phone)
  await page
    .getByRole('table', { name: 'Observed flows' })
    .getByRole('link', { name: String(mail), exact: true })
    .click()
  await expect(steps).toHaveCount(4)
  await expectFits(page)
})

test('a part of a large flow has the message of the page, and names no slowest step', async ({ page, broker }) => {
  await broker.api('POST', '/v1/config/apply', { channels: { 'flow-wide': {} } })
  const [first] = await broker.publish('flow-wide', { payload: 1 })
  const effects = await broker.publish('flow-wide', ...Array.from({ length: 210 }, () => ({ payload: 1, causedBy: [first] })))
  await page.clock.setFixedTime(Date.now() + 60_000) // age the pending messages enough to count as slow

  await page.goto(`/messages/${effects.at(-1)}`)
  const flow = page.getByRole('region', { name: 'Flow', exact: true })
  await expect(flow).toContainText('These are 200 messages of a larger flow')
  await expect(flow.locator('.node[aria-current]')).toBeInViewport()
  await expect(flow).not.toContainText('slowest')
  const timeline = flow.getByRole('list', { name: 'Timeline' })
  await timeline.evaluate((list) => list.scrollIntoView())
  await expect(timeline.getByText(`#${effects.at(-1)}`, { exact: true })).toBeInViewport()

  await page.getByLabel('Part of the flow').selectOption('What led to it and followed from it')
  await expect(timeline.getByRole('listitem')).toContainText([`#${first}`, `#${effects.at(-1)}`])
  await expect(timeline.getByRole('listitem')).toHaveCount(2)
})

test('a message with more ancestors than a picture holds is in its own flow', async ({ page, broker }) => {
  await broker.api('POST', '/v1/config/apply', { channels: { 'flow-deep': {} } })
  const hundred = (causedBy: number[]) =>
    broker.publish('flow-deep', ...Array.from({ length: 100 }, (_, i) => ({ payload: 1, causedBy: causedBy.slice(i, i + 1) })))
  const causes = await hundred(await hundred(await hundred([])))
  const [last] = await broker.publish('flow-deep', { payload: 1, causedBy: causes })

  await page.goto(`/messages/${last}`)
  const flow = page.getByRole('region', { name: 'Flow', exact: true })
  await expect(flow).toContainText('These are 200 messages of a larger flow')
  await expect(flow.getByRole('list', { name: 'Timeline' }).getByRole('listitem').last()).toContainText(`#${last}`)
})

test('no arrow passes behind a node, where it would seem to begin', async ({ page, broker }) => {
  const [a, b, c, d] = ['lane-a', 'lane-b', 'lane-c', 'lane-d'] as const
  await broker.api('POST', '/v1/config/apply', {
    channels: { [a]: {}, [b]: {}, [c]: {}, [d]: { policy: { deadLetterTo: a } } },
    links: [
      [a, b],
      [b, c],
      [c, d],
      [a, d],
      [a, c],
    ].map(([source, target]) => ({ source, target })),
  })
  await page.goto(`/channels?view=graph&around=${a}`)
  const graph = page.getByRole('region', { name: 'Channels and their links' })
  await expect(graph.locator('g path')).toHaveCount(6)
  const hidden = await graph.evaluate((picture) => {
    const boxes = [...picture.querySelectorAll('foreignObject')].map((node) => node.getBBox())
    const covered = ({ x, y }: DOMPoint) =>
      boxes.some((b) => x > b.x + 1 && x < b.x + b.width - 1 && y > b.y && y < b.y + b.height)
    return [...picture.querySelectorAll<SVGPathElement>('g path')]
      .filter((path) =>
        Array.from({ length: 100 }, (_, i) => path.getPointAtLength((path.getTotalLength() * i) / 100)).some(covered),
      )
      .map((path) => path.parentElement?.textContent)
  })
  expect(hidden).toEqual([])
})
