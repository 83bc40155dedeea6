import { cellsOf, eventually, expect, expectAccessible, expectLoaded, hold, runCommand, slowDown, test } from './broker'

test('every page of the menu opens, has a title, and has no barriers', async ({ page, own: broker }) => {
  await broker.api('PUT', '/v1/channels/orders', {})
  await broker.publish('orders', { payload: 1 }, { payload: 2 })
  await broker.fail('orders', 1, { action: 'deadLetter', reason: 'no stock' })
  await page.goto(broker.url)
  const menu = page.getByRole('navigation', { name: 'Pages' }).getByRole('link')
  expect(await menu.count()).toBeGreaterThan(0)
  for (const name of await menu.allTextContents()) {
    await menu.getByText(name, { exact: true }).click()
    await expect(page.getByRole('heading', { level: 1 })).toHaveText(name)
    await expect(page).toHaveTitle(`${name} · Leat`)
    await expectAccessible(page)
  }
})

test('an address with a wrong time or number says what is wrong, and leads on', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/addressed', {})
  await page.goto('/')
  const open = async (address: string) => {
    await page.evaluate((address) => history.pushState(null, '', address), address)
    await expectLoaded(page)
  }
  for (const [address, fault] of Object.entries({
    '/channels/addressed?asOf=2027-13-45T00:00:00Z': 'asOf must be a time',
    '/dead-letters?channel=addressed&asOf=2027-02-30T00:00:00Z': 'asOf must be a time',
    '/find?text=a&until=2027-01-02T03:04:05+01:00': 'write + as %2B',
    '/log?since=abc': 'since must be a time',
    '/log?since=-1': 'since must be a time',
    '/log?event=abc': 'event must be a whole number such as 42, not abc.',
    '/log?event=99999999999999999999': 'event must be a whole number',
    '/republish?ids=1,x': 'ids must be whole numbers',
    '/channels/addressed?tab=reconcile&target=addressed&hours=1e99': 'hours must be a number',
  })) {
    await open(address)
    await expect(page.getByRole('alert'), address).toContainText(fault)
  }
  await expectAccessible(page)
  await page.getByRole('link', { name: 'Open the page without it' }).click()
  await expect(page).toHaveURL('/channels/addressed?tab=reconcile&target=addressed')

  await open('/log?since=2020-01-02&until=2999-01-02T03:04:05.5%2B01:00&event=')
  await expect(page.getByLabel('From')).toHaveValue('2020-01-02T00:00')
  await open('/channels/addressed?asOf=2020-01-02T00:00:00Z')
  await expect(page.getByRole('alert')).toHaveText('There was no channel "addressed" at that moment.')
})

test('on a slow link, a page is busy until all its parts have loaded', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/slow.orders', {})
  await broker.api('PUT', '/v1/channels/slow.prices', { kind: 'stream' })
  const [order] = await broker.publish('slow.orders', { payload: 'slow order' })
  await broker.publish('slow.orders', { payload: 1, causedBy: [order] })
  await slowDown(page, 200)
  // Nothing here retries, so each check sees the page right after aria-busy clears.
  const shows = async (selector: string) => {
    const counts = await page.evaluate((all) => all.map((s) => document.querySelectorAll(s).length), [selector, '.loading'])
    expect([counts[0] !== 0, counts[1]], `${selector} at ${page.url()}`).toEqual([true, 0])
  }
  await page.goto('/')
  await shows('.chart canvas') // the statistics load, and an effect draws them
  await page.goto('/channels/slow.orders')
  await shows('.chart canvas') // a tab's JavaScript is lazy-loaded after the channel has been fetched
  await page.getByLabel('Views of slow.orders').getByRole('link', { name: 'Messages' }).click()
  await shows(`a[href="/messages/${order}"]`)
  await page.getByRole('link', { name: String(order), exact: true }).click()
  await shows('[aria-label=Flow] .node') // the message flow graph shows no loading placeholder
  await page.goBack()
  expect(await page.title()).toBe('slow.orders · Leat')
  await page.goto('/find?text=slow+order')
  await shows('main [role=status]')
  await page.goto('/channels/slow.prices')
  await shows('.state.done')
})

test('a failed load ends the busy state, and a poll does not begin it', async ({ page }) => {
  await page.route('**/v1/users', (route) => route.abort())
  await page.goto('/users')
  expect(await page.getByRole('alert').first().textContent()).toBe('The broker is not responding.')

  await page.goto('/republish')
  // The next poll gets no response. It is also the last one, so the route itself has to report it.
  await new Promise((arrived) => page.route('**/v1/republishes', arrived))
  expect(await page.locator('#app').getAttribute('aria-busy')).toBe('false')
})

test('no page shows the state from before a command: after a reload, on the way back, or in another tab', async ({
  page,
  own: broker,
}) => {
  await broker.api('POST', '/v1/config/apply', {
    channels: { reports: {} },
    schedules: { yearly: { cron: '0 0 1 7 *', channel: 'reports', payload: 1 } },
  })
  // Nothing here retries, because a later poll would hide the fault.
  const lastRun = () => cellsOf(page, 'Last run').textContent()
  await page.goto(`${broker.url}/schedules`)
  expect(await lastRun()).toBe('never')
  await broker.api('POST', '/v1/schedules/yearly/run')
  await page.reload()
  expect(await lastRun()).toContain('just now')

  const other = await page.context().newPage()
  await other.goto(`${broker.url}/channels/reports?tab=history`) // it does not poll
  await expect(other.getByRole('row', { name: /Created channel/ })).toBeVisible()
  await page.getByRole('link', { name: 'reports' }).click()
  await page.getByRole('button', { name: 'Pause', exact: true }).click()
  await page.getByLabel('Reason').fill('stocktaking')
  await page.getByRole('dialog').getByRole('button', { name: 'Pause' }).click()
  await expect(other.getByRole('table')).toContainText('stocktaking')
  await page.keyboard.press('Escape')

  await runCommand(page, 'Purge', 'now 1.', '1 message left the queue')
  const release = await hold(page, '**/v1/schedules?*')
  await page.goBack()
  await expect(page.getByRole('heading', { level: 1 })).toHaveText('Schedules')
  expect(await page.getByRole('table').count()).toBe(0)
  release()
  await expect(page.getByRole('table')).toContainText('removed')
})

test('old data says so, and is no reason to call all well', async ({ page, own: broker }) => {
  await page.route('**/v1/overview?*', async (route) => {
    const response = await route.fetch()
    await route.fulfill({ response, headers: { ...response.headers(), age: '3600' } })
  })
  await page.goto(broker.url)
  const time = (await page.locator('h1 + .age').textContent())?.replace('As of ', '')
  expect(Math.round((Date.now() - Date.parse(`${time}Z`)) / 600_000)).toBe(6)
  await expect(page.getByText('No alert was firing at')).toBeVisible()
  await page.unrouteAll({ behavior: 'ignoreErrors' })
  await expect(page.getByText('All is well.')).toBeVisible()
})

test('what has just happened does not lie in the future', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/clock', {})
  await broker.publish('clock', { payload: 1 })
  await broker.api('POST', '/v1/queues/clock/poll', { lease: '10m' })
  // The page's clock jumps, while its timers stand still as in a hidden tab.
  await page.clock.setFixedTime(Date.now() - 60_000)
  await page.addInitScript(() => {
    const plain = window.setInterval
    Object.assign(window, { setInterval: (tick: () => void, ms: number) => (ms === 10_000 ? 0 : plain(tick, ms)) })
  })
  await page.goto('/channels/clock')
  const lastSeen = cellsOf(page, 'Last seen')
  await expect(lastSeen).toHaveText(/^in /)
  await page.clock.setSystemTime(Date.now())
  await broker.publish('clock', { payload: 2 })
  await broker.api('POST', '/v1/queues/clock/poll', { lease: '10m' })
  await expect(lastSeen).toHaveText(/just now|ago/)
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
  await expect(page.getByLabel('Source')).toHaveValue('early')
})

test('the broker goes away, and comes back', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/away', {})
  await page.goto('/channels')
  await expect(page.getByRole('link', { name: 'away' })).toBeVisible()
  await broker.kill()
  await expect(page.getByText('The broker is not responding.')).toBeVisible(eventually)
  await expect(page.getByRole('link', { name: 'away' })).toBeVisible()
  await broker.restart()
  await expect(page.getByText('The broker is not responding.')).toBeHidden(eventually)
})

test('pages and confirmations name the log, and a flow names the log where it began', async ({ page, own: broker }) => {
  const { id } = await broker.api('PATCH', '/v1/log/identity', { name: 'production' })
  await broker.api('PUT', '/v1/channels/invoices', {})
  const [invoice] = await broker.publish('invoices', { payload: 1, causedBy: [7], headers: { 'leat-log': '0123456789abcdef' } })
  await page.goto(`${broker.url}/messages/${invoice}`)
  await expect(page.getByRole('banner')).toContainText(`productionlog ${id}`)
  await expect(page.getByRole('region', { name: 'Flow' })).toContainText('was caused by 7 of the log 0123456789abcdef')

  await broker.sql('update leat.home set needs_takeover = true')
  await page.goto(`${broker.url}/channels/invoices`)
  await page.getByRole('button', { name: /^Purge/ }).click()
  await expect(page.getByRole('dialog')).toContainText(`productionlog ${id}This database is a copy`)
})

test('a hung broker is not well, and a page that was chosen during a restart loads', async ({ page, own: broker }) => {
  await page.goto(broker.url)
  const well = page.getByText('All is well.')
  await expect(well).toBeVisible()
  await broker.frozen(async () => {
    await expect(page.getByText(/has not responded .* What you see is from/).first()).toBeVisible(eventually)
    await expect(well).toBeHidden()
    await expect(page.getByRole('banner')).toContainText('No contact with the broker')
  })
  await expect(well).toBeVisible(eventually)

  await broker.kill()
  await page.getByRole('link', { name: 'Dead letters' }).click()
  await expect(page.getByRole('alert')).toContainText('could not be loaded. Waiting for the broker')
  await broker.restart()
  await expect(page.getByText('There are no dead letters.')).toBeVisible(eventually)
})

test('a script that is missing for good causes one reload, and spares the other pages', async ({ page }) => {
  await page.route('**/audit.js', (route) => route.abort())
  await page.goto('/channels')
  await Promise.all([page.waitForEvent('load'), page.getByRole('link', { name: 'Audit' }).click()])
  await expect(page.getByRole('button', { name: 'Reload the page' })).toBeVisible()
  await page.getByRole('link', { name: 'Users', exact: true }).click()
  await expect(page.getByRole('heading', { level: 1 })).toHaveText('Users')
})
