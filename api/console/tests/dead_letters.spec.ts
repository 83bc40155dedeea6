import {
  cellsOf,
  eventually,
  expect,
  expectAccessible,
  expectFits,
  expectUncut,
  hold,
  laptop,
  phone,
  runCommand,
  test,
} from './broker'

test('all that failed for the same reason: one, some, and the rest go back', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/bills', {})
  const ids = await broker.publish(
    'bills',
    ...[4711, 4712, 4713, 4714].map((order) => ({ routingKey: `customer-${order % 2}`, payload: { order } })),
  )
  await broker.fail('bills', 3, { action: 'deadLetter', reason: 'no VAT number', errorClass: 'InvalidCustomer' })
  await broker.fail('bills', 1, { action: 'deadLetter', reason: '<script>alert(1)</script>' })
  const counts = async () => (await broker.api('GET', '/v1/channels/bills')).counts

  await page.goto('/dead-letters')
  await page
    .getByRole('row', { name: /no VAT number .*bills 3/ })
    .getByRole('link', { name: 'no VAT number' })
    .click()
  await page.getByRole('button', { name: '{"order":4711}' }).click()
  await expect(page.getByRole('figure').getByText('4711')).toBeVisible()
  await expectAccessible(page)

  await page.getByRole('checkbox', { name: `Select message ${ids[0]}`, exact: true }).check()
  await page.getByRole('button', { name: 'Recover 1 selected' }).click()
  const dialog = page.getByRole('dialog')
  await expect(dialog).toContainText('1 dead letter will be delivered again')
  await expectAccessible(page)
  await dialog.getByRole('button', { name: 'Recover 1 selected' }).click()
  await expect(dialog).toContainText('1 dead letter recovered.')
  await dialog.getByRole('button', { name: 'Close' }).click()
  expect(await counts()).toMatchObject({ ready: 1, dead: 3 })

  // Another client has already handled one of the dead letters.
  await expect(page.getByRole('checkbox', { name: /^Select message/ })).toHaveCount(2)
  await page.getByRole('checkbox', { name: 'Select all on this page' }).check()
  const lists = '**/v1/queues/bills/dead-letters?*'
  const [, release] = await Promise.all([page.waitForRequest(lists), hold(page, lists)]) // the page does not learn of it
  await broker.api('POST', '/v1/queues/bills/dead-letters/purge', { ids: [ids[1]] })
  await page.getByRole('button', { name: 'Recover 2 selected' }).click()
  await dialog.getByRole('button', { name: 'Recover 2 selected' }).click()
  release()
  await expect(dialog).toContainText('1 dead letter recovered.')
  await expect(dialog.getByRole('row', { name: `${ids[1]} The message is not among the dead letters.` })).toBeVisible()
  await dialog.getByRole('button', { name: 'Close' }).click()

  // Redrive the remaining dead letters to another channel.
  await broker.api('PUT', '/v1/channels/bills.repair', {})
  await page.getByRole('link', { name: 'Show every reason' }).click()
  await page.getByRole('button', { name: 'Recover all' }).click()
  await dialog.getByLabel('Target channel').fill('bills.repair')
  await dialog.getByRole('button', { name: 'Recover all' }).click()
  await expect(dialog).toContainText('1 dead letter recovered.')
  expect(await counts()).toMatchObject({ ready: 2, dead: 0 })
  const { messages } = await broker.api('GET', '/v1/queues/bills.repair/messages')
  expect(messages).toMatchObject([{ originMessageId: ids[3], payload: { order: 4714 } }])
})

test('a selection lasts from page to page but not beyond its rows, and the count follows the list', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/paged', {})
  const ids = await broker.publish('paged', ...Array.from({ length: 103 }, (_, n) => ({ routingKey: `key-${n}`, payload: n })))
  const about = page.locator('header.title > p')
  const button = (name: string) => page.getByRole('main').getByRole('button', { name, exact: true })
  await page.goto('/dead-letters?channel=paged')
  await expect(about).toHaveText('0 dead letters')
  const release = await hold(page, '**/v1/dead-letters?*')
  await broker.fail('paged', 1, { action: 'deadLetter' })
  await expect(cellsOf(page, 'Message')).toHaveCount(1)
  await expect(about).toHaveText('1 dead letter')
  await expect(button('Purge all')).toBeEnabled()
  await broker.fail('paged', 102, { action: 'deadLetter' })
  await expect(about).toHaveText('more than 50 dead letters')
  release()
  await expect(about).toHaveText('103 dead letters')

  await page.getByRole('link', { name: 'By routing key' }).click()
  const keys = cellsOf(page.getByRole('table', { name: 'Groups of dead letters' }), 'Routing key')
  await expect(keys).toHaveCount(100)
  await page.getByRole('link', { name: 'Next page' }).first().click()
  await expect(keys).toHaveText(['key-2', 'key-1', 'key-0'])
  await page.getByRole('searchbox', { name: 'Routing key' }).fill('key-77')
  await button('Filter').click()
  await expect(keys).toHaveText(['key-77'])
  await page.getByLabel('Select all on this page').check()
  await page.getByRole('link', { name: 'Show every routing key' }).click()
  await expect(button('Clear the selection')).toHaveCount(0)

  await page.getByRole('link', { name: 'By reason' }).click()
  const list = page.getByRole('region', { name: 'Messages' })
  await page.getByLabel('Select all on this page').check()
  await list.getByRole('link', { name: 'Next page' }).click()
  await expect(list.getByText('50 selected, 50 not on this page')).toBeVisible()
  await expect(button('Purge 50 selected')).toBeEnabled()
  await expect(button('Purge all')).toBeDisabled()
  await button('Clear the selection').click()
  await list.getByRole('link', { name: 'Next page' }).click()
  await page.getByLabel('Select all on this page').check()
  await broker.api('POST', '/v1/queues/paged/dead-letters/purge', { ids: [ids[100]] })
  await button('Purge 2 selected').click()
  await broker.api('POST', '/v1/queues/paged/dead-letters/recover', { ids: ids.slice(101) })
  await expect(page.getByRole('dialog')).toContainText('This has changed since you opened the dialog.')
  await page.keyboard.press('Escape')
  await expect(list.locator('.empty')).toHaveText('The list ends before this page.')
  await list.getByRole('link', { name: 'First page' }).click()
  await expect(cellsOf(list, 'Message')).toHaveCount(50)
})

test('on a phone, 300 times "order N not found" is one group, and is recovered as one', async ({ page, broker }) => {
  const queue = 'a-queue-with-a-rather-long-name.orders.fulfilment'
  await broker.api('PUT', `/v1/channels/${queue}`, { policy: { lease: '10m' } })
  const failures = [
    ...Array.from({ length: 300 }, (_, n) => ({ reason: `order ${4000 + n} not found`, errorClass: 'NotFound' })),
    ...[1, 2].map(() => ({ reason: `customer ${crypto.randomUUID()} not found`, errorClass: 'NotFound' })),
    { reason: 'order 1 not found', errorClass: 'Timeout' },
  ]
  await broker.publish(queue, ...failures.map((_, n) => ({ payload: { order: 4000 + n, note: 'long '.repeat(50) } })))
  const { deliveries } = await broker.api('POST', `/v1/queues/${queue}/poll`, { max: failures.length })
  const nacks = JSON.stringify(failures.map((failure, n) => ({ receipt: deliveries[n].receipt, ...failure })))
  await broker.sql(`select leat.nack('${queue}', array[receipt], 'deadLetter', reason => reason, error_class => "errorClass")
    from json_to_recordset('${nacks}') as n (receipt text, reason text, "errorClass" text)`)

  await page.setViewportSize(phone)
  await page.goto(`/dead-letters?channel=${queue}&by=errorClass`)
  const groups = page.getByRole('table', { name: 'Groups of dead letters' }).locator('tbody tr')
  await expect(groups).toHaveText([/^NotFound.*fulfilment302/, /^Timeout.*fulfilment1/])
  await page.getByRole('link', { name: 'By reason' }).click()
  await expect(groups).toHaveText([
    /^order \* not found NotFound.*300/,
    /^customer \* not found.*fulfilment2/,
    /^order 1 not found Timeout/,
  ])
  await expectFits(page)
  await groups.first().getByRole('link').first().click()
  await expect(page.getByText('300 dead letters', { exact: true })).toBeVisible()
  await expect(page.getByText('order 4001 not found')).toBeVisible()
  await page.getByRole('button', { name: /"order":4000/ }).click()
  await expect(page.getByRole('figure')).toBeVisible()
  await expectFits(page)
  await expectAccessible(page)

  await page.getByRole('button', { name: 'Recover all' }).click()
  const dialog = page.getByRole('dialog')
  await expect(dialog).toContainText('300 dead letters will be delivered again')
  await expectFits(page)
  await dialog.getByRole('button', { name: 'Recover all' }).click()
  await expect(dialog).toContainText('300 dead letters recovered.')
  expect((await broker.api('GET', `/v1/channels/${queue}`)).counts).toMatchObject({ ready: 300, dead: 3 })
})

test('a circuit holds back a routing key until somebody closes it', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/shipments', { mode: 'fifo' })
  const ann = await broker.publish('shipments', ...[1, 2, 3].map((n) => ({ routingKey: 'ann', payload: n })))
  await broker.fail('shipments', 1, { action: 'deadLetter', reason: 'no such street' })
  await broker.publish('shipments', { routingKey: 'bob', payload: 4 })

  await page.goto('/dead-letters?channel=shipments')
  const circuits = page.getByRole('region', { name: 'Circuits', exact: true })
  await expect(circuits.getByRole('row', { name: /ann shipments open .* no such street .* 3 in \d/ })).toBeVisible()
  await circuits.getByRole('button', { name: 'Open a circuit' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Routing key').fill('bob')
  await dialog.getByRole('button', { name: 'Open a circuit' }).click()
  await expect(dialog).toContainText('1 message moved to the dead-letter queue.')
  await dialog.getByRole('button', { name: 'Close' }).click()
  await circuits.getByRole('checkbox', { name: 'Select bob of shipments' }).check()
  await expectAccessible(page)
  await circuits.getByRole('button', { name: 'Close 1 selected' }).click()
  await dialog.getByRole('checkbox', { name: /Recover/ }).uncheck()
  await dialog.getByRole('button', { name: 'Close 1 selected' }).click()
  await expect(dialog).toContainText('1 dead letter stays, and newer messages overtake it')
  await dialog.getByRole('button', { name: 'Close', exact: true }).click()

  // The failed message is recovered, and the messages behind it follow in order.
  await page.getByRole('link', { name: 'no such street' }).click()
  await page.getByRole('button', { name: 'Recover all' }).click()
  await dialog.getByLabel('Target channel').fill('missing')
  await expect(dialog.getByRole('alert')).toContainText('missing')
  await expect(dialog.getByRole('button', { name: 'Recover all' })).toBeDisabled()
  await dialog.getByLabel('Target channel').clear()
  await expect(dialog).toContainText('all 3 dead letters')
  await dialog.getByRole('button', { name: 'Recover all' }).click()
  await expect(dialog).toContainText('3 dead letters recovered. 1 circuit closed.')
  const { deliveries } = await broker.api('POST', '/v1/queues/shipments/poll', { max: 10 })
  expect(deliveries.map((d: { messageId: number }) => d.messageId)).toEqual(ann)
  expect((await broker.api('GET', '/v1/circuits?channel=shipments')).circuits).toEqual([])
})

test('the broker goes away in the middle of a recovery', async ({ page, own: broker }) => {
  test.slow()
  const all = 40_000
  await broker.api('PUT', '/v1/channels/flood', { mode: 'fifo' })
  await broker.api('PUT', '/v1/channels/basin', {})
  for (let n = 0; n < all; n += 10_000) {
    await broker.publish('flood', ...Array.from({ length: 10_000 }, (_, i) => ({ payload: n + i })))
  }
  await broker.api('POST', '/v1/queues/flood/circuits/open?routingKey=')
  await broker.api('POST', '/v1/queues/flood/circuits/close?routingKey=', { recover: false })
  // The second transaction of the recovery stalls, so the broker is killed in the middle however slow the browser is.
  await broker.sql(`create function public.stall() returns trigger language plpgsql as $$ begin
      perform pg_sleep(120) where exists (select from leat.events e where e.kind = new.kind and e.channel_id = new.channel_id and e.at < now());
      return new;
    end $$;
    create trigger stall before insert on leat.events for each row when (new.kind = 'message.redriven') execute function public.stall()`)

  await page.goto(`${broker.url}/dead-letters?channel=flood`)
  for (const first of ['50', '100']) {
    await page.getByRole('link', { name: 'Next page' }).click()
    await expect(page.getByRole('button', { name: first, exact: true })).toBeVisible()
  }
  await page.getByRole('link', { name: 'First page' }).click()
  await page.getByRole('button', { name: 'Recover all' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Target channel').fill('basin')
  await dialog.getByRole('button', { name: 'Recover all' }).click()
  await expect(dialog.getByRole('progressbar')).toHaveJSProperty('max', all)
  await expect(dialog.getByRole('status')).toHaveText(/^\s*\d+,000 of 40,000$/)
  await broker.kill()
  await expect(dialog).toContainText(/The outcome is unknown.* At least \d+,000 dead letters were recovered/)
  await broker.restart()
  // Dropping the trigger would lock the log and its partitions, and could deadlock with the broker's readers.
  await broker.sql('create or replace function public.stall() returns trigger language plpgsql as $$ begin return new; end $$')
  await broker.sql(`select pg_terminate_backend(pid) from pg_stat_activity where wait_event = 'PgSleep'`)

  // The remaining count is accurate again, and the recovery resumes from there.
  const left = async () => (await broker.api('GET', '/v1/channels/flood')).counts.dead
  expect(await left()).toBeGreaterThan(0)
  await expect(dialog.getByText(`${(await left()).toLocaleString('en')} dead letters`, { exact: true })).toBeVisible(eventually)
  await dialog.getByRole('button', { name: 'Try again' }).click()
  await expect(dialog).toContainText('dead letters recovered.', { timeout: 120_000 }) // nearly all of the 40,000
  expect(await left()).toBe(0)
  expect((await broker.api('GET', '/v1/channels/basin')).counts.ready).toBe(all)
})

test('a list shows the error of a stack trace, and the page of the message all of it', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/traced', {})
  const [id] = await broker.publish('traced', { payload: 1 })
  const reason = `Traceback (most recent call last):\n${'  File "jobs.py", line 7, in run\n'.repeat(5)}KeyError: 'customer'\n`
  await broker.fail('traced', 1, { action: 'deadLetter', reason })

  await page.goto('/dead-letters')
  await expect(page.getByRole('row', { name: /traced/ }).locator('.why > span')).toHaveText("… KeyError: 'customer'")
  await page.goto(`/messages/${id}`)
  await expect(page.getByText(/^Dead letter:/)).toContainText("with “… KeyError: 'customer'”")
  await expect(page.locator('pre', { hasText: 'Traceback' })).toHaveText(reason)
})

test('long reasons are shown whole, and Recover all takes only the dead letters that it has counted', async ({
  page,
  broker,
}) => {
  await broker.api('PUT', '/v1/channels/counted', {})
  await broker.publish('counted', ...[1, 2, 3].map((order) => ({ routingKey: 'customer-4711', payload: { order } })))
  const reason = 'the tax service rejected the invoice, because the customer has no VAT number for the country XI'
  const failure = { action: 'deadLetter', reason, errorClass: 'billing.tax.InvalidCustomerError' }
  await broker.fail('counted', 2, failure)
  await page.setViewportSize(laptop)
  await page.goto('/dead-letters?channel=counted')
  await expectUncut(page)

  await page.getByRole('button', { name: 'Recover all' }).click()
  const dialog = page.getByRole('dialog')
  await expect(dialog).toContainText('2 dead letters will be delivered again')
  const release = await hold(page, '**/v1/queues/counted/dead-letters/recover')
  await dialog.getByRole('button', { name: 'Recover all' }).click()
  await broker.fail('counted', 1, failure)
  release()
  await expect(dialog).toContainText('2 dead letters recovered.')
  expect((await broker.api('GET', '/v1/channels/counted')).counts).toMatchObject({ ready: 2, dead: 1 })
})

test('a poll does not disable the button of a dialog that has shown its count', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/polled', {})
  await broker.publish('polled', { routingKey: 'customer-4711', payload: { order: 1 } })
  await broker.fail('polled', 1, { action: 'deadLetter', reason: 'no VAT number' })
  await page.goto('/dead-letters?channel=polled')
  const dialog = page.getByRole('dialog')
  const confirm = dialog.getByRole('button', { name: 'Recover all' })
  await page.getByRole('button', { name: 'Recover all' }).click()
  await expect(confirm).toBeEnabled()

  const counts = '**/v1/queues/polled/dead-letters/recover'
  const [, release] = await Promise.all([page.waitForRequest(counts), hold(page, counts)])
  await confirm.click()
  release()
  await expect(dialog).toContainText('1 dead letter recovered.')
})

test('more circuits than a list holds are counted, and closed by one request', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/tenants', { mode: 'fifo' })
  await broker.publish('tenants', ...Array.from({ length: 3 }, (_, n) => ({ routingKey: `tenant-${n}`, payload: n })))
  await broker.fail('tenants', 3, { action: 'deadLetter' })
  await page.route('**/v1/circuits?*', (route) =>
    route.fallback({
      url: route
        .request()
        .url()
        .replace(/limit=\d+/, 'limit=1'),
    }),
  )
  const commands: string[] = []
  page.on('request', (request) => request.method() === 'POST' && !request.postDataJSON().dryRun && commands.push(request.url()))
  await page.goto('/dead-letters?channel=tenants')
  const circuits = page.getByRole('region', { name: 'Circuits', exact: true })
  await circuits.getByRole('link', { name: 'Next page' }).click()
  await expect(cellsOf(circuits, 'Routing key')).toHaveText(['tenant-1'])
  const dialog = page.getByRole('dialog')
  await page.getByRole('button', { name: 'Close all' }).click()
  await expect(dialog).toContainText('New messages of 3 routing keys')
  await page.keyboard.press('Escape')
  await runCommand(page, 'Recover all', 'Close the 3 circuits', '3 dead letters recovered. 3 circuits closed.')
  expect(commands).toHaveLength(1)
})
