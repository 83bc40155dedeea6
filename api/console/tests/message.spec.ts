import type { Locator } from '@playwright/test'
import { expect, expectAccessible, hold, test } from './broker'

test('find out why an order was not billed, who saw it and what else failed, and send it back', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/life.invoices', {})
  const [order, other] = await broker.publish(
    'life.invoices',
    { payload: { customer: { name: 'Ann Müller' }, order: 884711 }, routingKey: 'customer-7', dedupId: 'order-884711' },
    { payload: { order: 8847110 } },
  )
  await broker.fail('life.invoices', 2, { action: 'deadLetter', reason: 'no VAT number', errorClass: 'InvalidCustomer' })

  await page.goto('/')
  await page.keyboard.press('/')
  await expect(page.getByRole('searchbox', { name: 'Find a message' })).toBeFocused()
  await page.keyboard.type('order 884711')
  await page.keyboard.press('Enter')
  const found = page.getByRole('table').getByRole('row')
  await expect(found).toHaveCount(2)
  await expect(found.nth(1)).toContainText('dead letter no VAT number')
  await expect(found.nth(1).locator('mark')).toHaveText(['order', '884711'])
  await expectAccessible(page)

  await found.getByRole('link', { name: String(order), exact: true }).click()
  await expect(page.getByText('test gave it back')).toContainText('“no VAT number” (InvalidCustomer)')
  await expect(page.locator('.life li')).toHaveText([
    /published by/,
    /delivered to test, for/,
    /dead-lettered by .*no VAT number/,
  ])
  await expect(page.getByText('Ann Müller')).toBeVisible()
  await expectAccessible(page)

  await page.getByRole('link', { name: 'What else failed for the same reason' }).click()
  await expect(page.getByRole('link', { name: String(other), exact: true })).toBeVisible()
  await page.goBack()
  await page.getByRole('button', { name: 'Recover', exact: true }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Recover' }).click()
  await expect(page.getByRole('dialog')).toContainText('1 dead letter recovered')
  expect((await broker.api('GET', `/v1/messages/${order}`)).state).toBe('ready')
  expect((await broker.api('GET', `/v1/messages/${other}`)).state).toBe('dead')
  await page.keyboard.press('Escape')
  await expect(page.getByText('Waits for a consumer.')).toBeVisible()
})

test('follow the copies of a message, and take one away from a stuck consumer', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/life.shop', { kind: 'exchange', type: 'fanout' })
  for (const name of ['life.stock', 'life.mail']) {
    await broker.api('PUT', `/v1/channels/${name}`, {})
    await broker.api('PUT', '/v1/links', { source: 'life.shop', target: name })
  }
  const [origin] = await broker.publish('life.shop', { payload: 1 })
  await broker.api('POST', '/v1/queues/life.stock/poll', { lease: '10m', consumer: 'stock@web-2' })

  await page.goto(`/messages/${origin}`)
  const family = page.getByRole('list', { name: 'Lineage' })
  await expect(family.getByRole('listitem')).toHaveCount(3)
  await family.getByRole('link', { name: 'life.stock' }).click()
  await expect(page.getByText('stock@web-2 has it, for the 1st attempt.')).toBeVisible()
  await page.getByRole('button', { name: 'Revoke lease' }).click()
  await page.getByLabel('What becomes of the message').selectOption('It becomes a dead letter')
  await page.getByLabel('Reason').fill('web-2 hangs')
  await expectAccessible(page)
  await page.getByRole('dialog').getByRole('button', { name: 'Revoke lease' }).click()
  await expect(page.getByRole('dialog')).toContainText('It becomes a dead letter.')
  const id = page.url().replace(/.*\//, '')
  expect(await broker.api('GET', `/v1/messages/${id}`)).toMatchObject({ state: 'dead', detail: 'web-2 hangs' })

  await page.getByRole('button', { name: 'Close' }).click()
  await family.getByRole('link', { name: 'life.mail' }).click()
  await expect(page.getByText('Waits for a consumer.')).toBeVisible()
  await page.getByRole('button', { name: 'Change' }).click()
  await page.getByLabel('Deliver it in').fill('2h')
  await page.getByLabel('Priority').fill('7')
  await page.getByRole('dialog').getByRole('button', { name: 'Change' }).click()
  await expect(page.getByRole('dialog')).toContainText('with priority 7')
  await page.getByRole('button', { name: 'Close' }).click()
  await page.getByRole('button', { name: 'Cancel' }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Cancel' }).click()
  await expect(page.getByRole('dialog')).toContainText('It has left life.mail.')
  await page.getByRole('button', { name: 'Close' }).click()
  await expect(page.getByText('removed it from life.mail')).toBeVisible()

  await broker.api('POST', '/v1/erase', { messageIds: [origin] })
  await expect(page.getByText('erased its payload and headers')).not.toContainText('The log still has it.')
  await expect(page.getByRole('region', { name: 'Content' })).toContainText('The payload and the headers were erased.')
  await expect(page.getByRole('button', { name: /Copy|Restore/ })).toHaveCount(0)
})

test('search on where a search has ended, and by exact fields', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/life.many', {})
  await broker.publish(
    'life.many',
    ...Array.from({ length: 130 }, (_, i) => ({ payload: { seat: i }, headers: { crowd: 'x77' } })),
  )
  await page.goto(`/find?text=x77&since=${new Date().toISOString()}`)
  await page.getByRole('button', { name: 'Search the 30 days before' }).click()
  await expect(page.getByRole('row')).toHaveCount(101)
  await page.getByRole('button', { name: 'Search on' }).click()
  await expect(page.getByRole('row')).toHaveCount(131)
  await page.getByLabel('From').clear()
  await page.getByLabel('Field of the payload').fill('seat=42')
  await page.getByLabel('Text').clear()
  await page.getByRole('button', { name: 'Search', exact: true }).click()
  await expect(page.getByRole('row')).toHaveCount(2)
  await expect(page).toHaveURL(/find\?payload=seat%3D42$/)
  await expectAccessible(page)

  await page.goto('/find?channels=life.many')
  await expect(page.getByRole('row')).toHaveCount(0)
  await page.getByLabel('Show').selectOption('All messages of these channels')
  await expect(page.getByRole('row')).toHaveCount(101)

  // The message with the id comes before newer ones that contain the number, but only from the chosen channels.
  await broker.api('PUT', '/v1/channels/life.numbers', {})
  const [id] = await broker.publish('life.many', { payload: 'first' })
  const [mention] = await broker.publish('life.numbers', { payload: { refund: id } })
  await page.goto(`/find?text=${id}&channels=life.*`)
  await expect(page.locator('tbody tr').first()).toContainText(new RegExp(`^${id}.*This is its id`))
  await page.goto(`/find?text=${id}&channels=life.numbers`)
  await expect(page.locator('tbody a.id')).toHaveText([String(mention)])
})

test('download a proof that verifies without the broker', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/proof.payments', {})
  const [payment] = await broker.publish('proof.payments', {
    payloadBase64: btoa('{"amount": 19.90}'),
    contentType: 'application/json',
  })
  await page.goto(`/messages/${payment}`)
  const download = page.waitForEvent('download')
  await page.getByRole('link', { name: 'Download a proof' }).click()
  const file = await download
  expect(file.suggestedFilename()).toBe(`proof-${payment}.json`)
  const [key] = await Promise.all([page.waitForEvent('download'), page.getByRole('link', { name: 'public key' }).click()])
  expect(await broker.leat('verify', '--proof', await file.path(), '--key', await key.path())).toContain('is valid')
})

test('the history of a long job folds its lease extensions, reaches its end, and blames nobody before', async ({
  page,
  broker,
}) => {
  await broker.api('PUT', '/v1/channels/life.videos', { policy: { lease: '5m' } })
  const [id] = await broker.publish('life.videos', { payload: 1 })
  await broker.sql(`do $$ declare receipts text[]; begin
    for n in 1 .. 30 loop
      receipts := array(select receipt from leat.poll('life.videos'));
      for i in 1 .. case n when 30 then 1100 else 0 end loop
        perform leat.extend('life.videos', receipts, '5 min'::interval + i * '1 ms'::interval);
      end loop;
      perform leat.release('life.videos', receipts);
    end loop; end $$`)
  await broker.fail('life.videos', 1, { action: 'deadLetter', reason: 'no such codec' })

  const release = await hold(page, '**/history?*')
  await page.goto(`/messages/${id}`)
  const verdict = page.getByText('Dead letter:')
  await expect(verdict).toContainText(/Dead letter: it failed .* with “no such codec”/)
  release()
  await expect(verdict).toContainText('test gave it back')
  const steps = page.locator('.life li')
  await expect(steps).toHaveCount(51)
  await page.getByRole('button', { name: 'Show 14 more events' }).click()
  await expect(steps).toHaveCount(64)
  await expect(steps.nth(60)).toContainText('lease extended 1,100 times by sql:')
  await expect(steps.last()).toContainText(/dead-lettered by test.*no such codec/)
})

test('a payload appears and is copied as it was stored', async ({ page, context, broker }) => {
  const payload = String.raw`{"price":19.90, "2":2.0,"1":[1E3,-0,12345678901234567890,{}],
    "price":"M\u00fcller \"x\" \\","payload":{"headers":1.50}}`
  await context.grantPermissions(['clipboard-read', 'clipboard-write'])
  await broker.api('PUT', '/v1/channels/verbatim', { kind: 'stream' })
  const published = await broker.leat('publish', 'verbatim', payload, '--headers', '{"rate":0.10}')
  const id = /message (\d+)/.exec(published)?.[1]
  const [figure, headers] = ['Payload', 'Headers'].map((name) =>
    page.getByRole('figure').filter({ hasText: `${name}: JSON` }),
  ) as [Locator, Locator]
  for (const address of [`/messages/${id}`, `/log?event=${id}`, '/channels/verbatim']) {
    await page.goto(address)
    if (address === '/channels/verbatim') {
      await page.getByRole('button', { name: '{"price":19.90, "2":2.0,' }).click()
      await expect(headers).toContainText('"rate": 0.10')
    }
    await expect(figure.locator('pre')).toHaveText(
      String.raw`{ "price": 19.90, "2": 2.0, "1": [ 1E3, -0, 12345678901234567890, {} ], "price": "M\u00fcller \"x\" \\", "payload": { "headers": 1.50 } }`,
    )
    await page.evaluate(() => navigator.clipboard.writeText(''))
    await figure.getByRole('button', { name: 'Copy' }).click()
    await expect.poll(() => page.evaluate(() => navigator.clipboard.readText())).toBe(payload)
    await figure.getByRole('button', { name: 'Raw' }).click()
    await expect.poll(() => figure.locator('pre').textContent()).toBe(payload)
  }
})

test('a dead letter is corrected, and both messages lead to each other', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/life.taxes', {})
  const stored = { payloadBase64: btoa('{"country":"XI", "net":19.90}'), contentType: 'application/json' }
  const [id] = await broker.publish('life.taxes', { ...stored, routingKey: 'ann', headers: { shop: 7 } })
  await broker.fail('life.taxes', 1, { action: 'deadLetter', reason: 'no such country' })

  await page.goto(`/messages/${id}`)
  await page.getByRole('button', { name: 'Correct' }).click()
  const dialog = page.getByRole('dialog')
  await expect(dialog.getByLabel('Payload')).toHaveValue('{"country":"XI", "net":19.90}')
  await dialog.getByLabel('Payload').fill('{"country":"GB"')
  await expect(dialog.getByText('This is not JSON')).toBeVisible()
  await dialog.getByLabel('Payload').fill('{"country":"GB", "net":19.90}')
  await expectAccessible(page)
  await dialog.getByRole('button', { name: 'Correct' }).click()
  await expect(dialog).toContainText('replaces the dead letter')
  await dialog.getByRole('button', { name: 'Close' }).click()
  await page.getByText('corrected it').getByRole('link').click()

  await expect(page.locator('.life li')).toContainText([`as a correction of ${id}`])
  await expect(page.getByRole('list', { name: 'Lineage' }).getByRole('listitem')).toHaveText([
    /redriven origin/,
    /ready correction/,
  ])
  await expect(page.getByRole('figure').first()).toContainText('"country": "GB", "net": 19.90')
  const { deliveries } = await broker.api('POST', '/v1/queues/life.taxes/poll', {})
  expect(deliveries).toMatchObject([{ routingKey: 'ann', headers: { shop: 7 }, payload: { country: 'GB' } }])

  for (const payload of ['not json', '\xff\x00']) {
    const [other] = await broker.publish('life.taxes', { payloadBase64: btoa(payload), contentType: 'text/plain' })
    await broker.fail('life.taxes', 1, { action: 'deadLetter' })
    await page.goto(`/messages/${other}`)
    await page.getByRole('button', { name: 'Correct' }).click()
    await dialog.getByLabel('Content type').and(dialog.locator('input')).fill('application/json')
    await dialog.getByRole('button', { name: 'Correct' }).click()
    await expect(dialog).toContainText('is not JSON')
    expect((await broker.api('GET', `/v1/messages/${other}`)).state).toBe('dead')
  }
})

test('a message shows the stack of its failure, and can be snoozed', async ({ page, broker }) => {
  const queue = '/v1/queues/stack.billing'
  const poll = async () => (await broker.api('POST', `${queue}/poll`, { wait: '30s' })).deliveries[0]
  await broker.api('PUT', '/v1/channels/stack.billing', { kind: 'queue', policy: { lease: '1h' } })
  await broker.api('POST', '/v1/channels/stack.billing/messages', { messages: [{ payload: 1 }] })
  await broker.api('POST', `${queue}/nack`, { receipts: [(await poll()).receipt], delay: '0s', stack: 'in <b>charge_account' })
  await page.goto(`/messages/${(await poll()).messageId}`)
  await expect(page.getByText('in <b>charge_account')).toBeVisible()
  await page.getByRole('button', { name: 'Revoke lease' }).click()
  await page.getByLabel('What becomes of the message').selectOption('snooze')
  await page.getByLabel('Delay').fill('1h')
  await page.getByRole('dialog').getByRole('button', { name: 'Revoke lease' }).click()
  await page.getByRole('button', { name: 'Close' }).click()
  await expect(page.getByText('Snoozed, without using an attempt')).toBeVisible()
})

test('a correction keeps the line endings of the payload', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/endings', {})
  const [id] = await broker.publish('endings', { contentType: 'text/plain', payloadBase64: btoa('a\r\nb\nc\rd\r\n') })
  await broker.fail('endings', 1, { action: 'deadLetter' })
  await page.goto(`/messages/${id}`)
  await page.getByRole('button', { name: 'Correct' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Payload').press('Control+Home')
  await page.keyboard.type('x\ny')
  await dialog.getByRole('button', { name: 'Correct' }).click()
  await expect(dialog).toContainText('replaces the dead letter')
  const { messages } = await broker.api('GET', '/v1/queues/endings/messages')
  expect(atob(messages[0].payloadBase64)).toBe('x\r\nya\r\nb\nc\rd\r\n')
})
