// Goes through every view of the console, and spoils each of its requests in turn.

import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Page, Route } from '@playwright/test'
import { type Broker, eventually, expect, expectLoaded, expectUncut, phone, test } from './broker'

const source = (pattern: string): string[] =>
  globSync(join(import.meta.dirname, '../src', pattern)).map((file) => readFileSync(file, 'utf8'))

const matchesIn = (pattern: string, wanted: RegExp): string[] =>
  source(pattern).flatMap((text) => [...text.matchAll(wanted)].map((match) => match[1] as string))

/** The tables that no view loads, because they belong to a command. */
const ofCommands = ['Faults', 'Refused messages', 'Messages that stay', 'Next messages', 'What changes']

/** The requests of what surrounds the lists: the frame of each page, and the page of a channel. */
const ofFrame = /^\/v1\/(session|log\/identity|channels\/[^/]+)$/

/** Gives every list a row, and returns the views that neither the menu nor a tab leads to. */
async function fill(broker: Broker): Promise<string[]> {
  await broker.api('POST', '/v1/config/apply', {
    channels: {
      orders: { mode: 'fifo' },
      invoices: {},
      errors: {},
      mails: { policy: { deadLetterTo: 'errors', deadLetterKeep: false, expectedAlerts: ['LeatFailuresForwarded'] } },
      parcels: { policy: { deadLetterTo: 'errors', deadLetterKeep: false } },
      accounts: { kind: 'stream', policy: { versioned: true } },
      shop: { kind: 'exchange', type: 'fanout' },
      'leat-outbox.shop': { kind: 'stream' },
    },
    links: [{ source: 'shop', target: 'orders' }],
    points: [{ stream: 'accounts', point: 'balances', partitions: 2 }],
    schedules: { yearly: { cron: '0 0 1 7 *', channel: 'orders', payload: 1 } },
  })
  await broker.publish('orders', { payload: 'purged', routingKey: 'a' })
  await broker.api('POST', '/v1/queues/orders/purge', {})
  const [acked, republished] = await broker.publish(
    'orders',
    ...['a', 'b', 'unbilled'].map((routingKey) => ({ payload: 1, routingKey })),
  )
  const { deliveries } = await broker.api('POST', '/v1/queues/orders/poll', { max: 3 })
  await broker.api('POST', '/v1/queues/orders/ack', { receipts: deliveries.map((d: { receipt: string }) => d.receipt) })
  await broker.publish('invoices', { payload: 1, causedBy: [acked] })
  for (const queue of ['orders', 'mails', 'parcels']) {
    await broker.publish(queue, { payload: 'parcel', routingKey: 'c' })
    await broker.fail(queue, 1, { action: 'deadLetter', reason: 'no stock' })
  }
  await broker.api('POST', '/v1/republishes', { source: 'orders', target: 'invoices', ids: [republished] })
  await broker.publish('accounts', { payload: 1, routingKey: 'ann' })
  const reader = new WebSocket(`${broker.url.replace('http', 'ws')}/v1/streams/accounts/subscribe?point=balances`, {
    headers: { Authorization: `Bearer ${broker.token}` },
  } as never)
  await new Promise((subscribed) => reader.addEventListener('message', subscribed))
  await expect.poll(async () => (await broker.api('GET', '/v1/flows')).flows, eventually).not.toEqual([])
  return [
    ...['orders', 'accounts', 'shop'].map((name) => `/channels/${name}`),
    '/channels/orders?tab=reconcile&target=invoices',
    '/channels/accounts?tab=keys&key=ann',
    '/channels/accounts?tab=points&point=balances',
    '/dead-letters?channel=orders',
    '/find?text=parcel',
    `/messages/${acked}`,
    `/republish?source=orders&target=orders&ids=${acked}`,
  ]
}

const tablesOf = (page: Page) => page.locator('main caption').allTextContents()

const emptiesOf = (page: Page) => page.locator('main .empty').allTextContents()

const itemsOf = (page: Page) => page.locator('main li').count()

const fail = (route: Route) => route.fulfill({ status: 500, json: { status: 500, code: 'internal', detail: 'Planted fault.' } })

/** Responds as a broker that could read nothing of a list. A streamed response has a line for each step. */
async function cut(route: Route): Promise<void> {
  const { 'accept-heartbeats': _, ...headers } = route.request().headers()
  const response = await route.fetch({ headers })
  const lines = (await response.text()).trim().split('\n')
  const emptied = lines.map((line) => ({
    ...JSON.parse(line, (_, value) => (Array.isArray(value) ? [] : value)),
    omitted: [{ reason: 'archive', detail: 'Planted omission.' }],
  }))
  await route.fulfill({ response, body: emptied.map((line) => `${JSON.stringify(line)}\n`).join('') })
}

/** Opens a view, and returns the paths that it has requested. That is cheaper than a reload, and keeps no data either. */
async function open(page: Page, view: string): Promise<string[]> {
  await page.evaluate(() => history.pushState(null, '', '/nowhere'))
  await expectLoaded(page)
  await page.evaluate(async (view) => {
    // As after a command in another tab. The console has opened its channel first, so it gets the message first.
    await new Promise((heard) => {
      new BroadcastChannel('commands').onmessage = heard
      new BroadcastChannel('commands').postMessage(null)
    })
    performance.clearResourceTimings()
    history.pushState(null, '', view)
  }, view)
  await expectLoaded(page)
  return page.evaluate(() => performance.getEntriesByType('resource').map(({ name }) => new URL(name).pathname))
}

/** Opens a view while the requests for one path get a spoiled response, and runs a check. */
async function spoiled(
  page: Page,
  view: string,
  path: string,
  spoil: (route: Route) => Promise<void>,
  check: () => Promise<void>,
) {
  await page.route(({ pathname }) => pathname === path, spoil)
  await open(page, view)
  await check()
  await page.unrouteAll({ behavior: 'ignoreErrors' })
}

/** Checks that nothing is off to the side on a phone, and that each cell of a card has its own heading. */
async function checkOnPhone(page: Page, view: string): Promise<void> {
  const before = page.viewportSize() as typeof phone
  await page.setViewportSize(phone)
  await test.step(`${view} fits a phone`, () => expectUncut(page))
  const mislabelled = await page.locator('.table tbody td:not(.lead, .whole, [colspan])').evaluateAll((cells) =>
    (cells as HTMLTableCellElement[]).flatMap((cell) => {
      const heading = cell.closest('table')?.rows[0]?.cells[cell.cellIndex]?.textContent
      return getComputedStyle(cell, '::before').content === (heading ? `"${heading}"` : 'none') ? [] : cell.outerHTML
    }),
  )
  expect.soft(mislabelled, view).toEqual([])
  await page.setViewportSize(before)
}

/** Checks the lists that one request of a view loads, and returns their labels. */
async function checkRequest(
  page: Page,
  view: string,
  path: string,
  usual: { tables: string[]; empties: string[]; items: number },
) {
  const about = `${path} at ${view}`
  const newEmpties = async () => (await emptiesOf(page)).filter((text) => !usual.empties.includes(text))
  let loaded: string[] = []
  await spoiled(page, view, path, fail, async () => {
    const left = await tablesOf(page)
    loaded = usual.tables.filter((label) => !left.includes(label))
    expect.soft(await newEmpties(), `an error is no empty result: ${about}`).toEqual([])
    if (loaded.length > 0 || (await itemsOf(page)) < usual.items) {
      // During each poll, the page says that it is loading instead.
      const alert = page.getByRole('alert').filter({ hasText: 'Planted fault.' }).first()
      await expect.soft(alert, `an error is shown: ${about}`).toBeVisible()
    }
  })
  // A reconciliation has no field omitted. It says in words what it has not checked.
  if (loaded.length > 0 && path !== '/v1/reconcile') {
    await spoiled(page, view, path, cut, async () => {
      expect.soft(await page.locator('main').textContent(), `an omission is shown: ${about}`).toContain('Planted omission.')
      const claims = (await newEmpties()).filter((text) => !text.includes('only a part was read'))
      expect.soft(claims, `a part is no empty result: ${about}`).toEqual([])
    })
  }
  return loaded
}

test('every list tells an error from an empty result, says what it leaves out, and fits a phone', async ({
  page,
  own: broker,
}) => {
  test.slow()
  broker.token = (await broker.api('POST', '/v1/users', { name: 'ann', role: 'admin', token: true })).token
  await page.goto(broker.url)
  await page.getByLabel('Password or token').fill(broker.token)
  await page.getByRole('button', { name: 'Log in', exact: true }).click()
  await expect(page.getByRole('heading', { name: 'Overview' })).toBeVisible()
  const views = new Set(['/', ...(await fill(broker))])

  const offered = new Set<string>() // links of the menu and tabs, of which the first with each text is followed
  const checked = new Set<string>() // paths of requests
  const seenTabs = new Set<string>()
  const covered = new Set(ofCommands)
  for (const view of views) {
    const requested = new Set((await open(page, view)).filter((path) => path.startsWith('/v1/') && !ofFrame.test(path)))
    for (const link of await page
      .locator('nav a')
      .evaluateAll((all) => all.map((a) => [a.textContent, a.getAttribute('href')]))) {
      const [tab, to] = link as [string, string]
      const key = `${to.replace(/\?.*/, '')} ${tab}`
      if (!offered.has(key)) {
        offered.add(key)
        views.add(to)
      }
    }
    for (const tab of await page.locator('.tabs [aria-current]').allTextContents()) {
      seenTabs.add(tab)
    }
    await checkOnPhone(page, view)
    const usual = { tables: await tablesOf(page), empties: await emptiesOf(page), items: await itemsOf(page) }
    for (const path of requested) {
      if (!checked.has(path) || usual.tables.some((label) => !covered.has(label))) {
        checked.add(path)
        for (const label of await checkRequest(page, view, path, usual)) {
          covered.add(label)
        }
      }
    }
  }

  const visited = (route: string) => [...views].some((view) => new RegExp(`^${route.replace(/:\w+/, '[^/]+')}(\\?|$)`).test(view))
  const routes = matchesIn('app.tsx', /'(\/.*)': lazy\(/g)
  const tabs = matchesIn('pages/channel.tsx', /\['(.+)', lazy\(/g)
  const tables = matchesIn('**/*.tsx', /<\w*Table\s.*?(?<!-)label=(?:"|\{`)([^"$]+)/gs)
  expect(Math.min(routes.length, tabs.length, tables.length)).toBeGreaterThan(0)
  expect(routes.filter((route) => !visited(route))).toEqual([])
  expect(tabs.filter((tab) => !seenTabs.has(tab))).toEqual([])
  expect(tables.filter((label) => ![...covered].some((seen) => seen.startsWith(label)))).toEqual([])
})
