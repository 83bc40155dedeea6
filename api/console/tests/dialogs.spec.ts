// What holds for the dialogs of all commands. A new one needs an entry in dialogsOf.

import type { Locator, Page } from '@playwright/test'
import { type Broker, expect, hold, phone, runCommand, test } from './broker'
import { dialogsInSource, having } from './source'

interface Visit {
  at: string
  button: string
  /** A text of the button's table row, if the page has several such buttons. */
  row?: string
  /** A path with content that the dialog only displays, and that cannot change. */
  displays?: string
  /** For a form that edits something. */
  edit?: {
    /** A PATCH that somebody else sends after the page has loaded, and what the form must then show. */
    elsewhere: [path: string, body: object]
    shows: [field: string, value: string]
    /** A field that the user fills in, and the whole request that follows. */
    fill: [field: string, value: string]
    sends: object
  }
  /** For a command that removes its own button: the result, which must stay. */
  result?: string
}

/** Brings a broker into a state in which every command is offered. */
async function prepare(broker: Broker) {
  await broker.api('POST', '/v1/config/apply', {
    channels: {
      jobs: { policy: { lease: '1h', retry: { baseDelay: '1h' } } },
      orders: { mode: 'fifo' },
      mails: { policy: { deadLetterTo: 'errors', deadLetterKeep: false } },
      prices: { kind: 'stream' },
      ...Object.fromEntries(['errors', 'nightly', 'copies'].map((name) => [name, {}])),
    },
    links: [{ source: 'jobs', target: 'copies', enabled: false }],
    schedules: { yearly: { cron: '0 0 1 7 *', channel: 'jobs', payload: 1 } },
  })
  const one = async (channel: string, more = {}) => (await broker.publish(channel, { payload: 1, ...more }))[0]
  await one('nightly')
  await broker.age('3 hours')
  const dead = await one('orders', { routingKey: 'ann' })
  await broker.fail('orders', 1, { action: 'deadLetter' })
  await one('mails')
  await broker.fail('mails', 1, { action: 'deadLetter' })
  const forwarded = (await broker.api('GET', '/v1/queues/errors/messages')).messages[0].messageId
  const purged = await one('jobs')
  await broker.api('POST', '/v1/queues/jobs/purge', {})
  await one('jobs')
  await broker.fail('jobs', 1, { action: 'retry' })
  const running = await one('jobs')
  await broker.api('POST', '/v1/queues/jobs/poll', {}, 'worker')
  const delayed = await one('jobs', { delay: '1h' })
  const [poison] = await broker.publish('prices', { payload: 1 }, { payload: 2 }, { payload: 3 })
  await broker.api('PUT', point, { from: 'earliest' })
  await broker.api('PATCH', point, { maxAttempts: 1 })
  await broker.api('POST', `${point}/fail`, { offset: 0, reason: 'no account' })

  const interrupt = new AbortController()
  const body = JSON.stringify({ source: 'prices', target: 'copies', rate: 1 })
  const headers = { 'Content-Type': 'application/json', Accept: 'application/x-ndjson' }
  await fetch(`${broker.url}/v1/republishes`, { method: 'POST', headers, body, signal: interrupt.signal })
  interrupt.abort()

  await expect.poll(async () => (await broker.api('GET', '/v1/consumers?channel=jobs')).consumers.length).toBe(2)
  const link = (await broker.api('GET', '/v1/links')).links[0].id
  broker.token = (await broker.api('POST', '/v1/users', { name: 'ann', role: 'admin', token: true })).token
  await broker.api('POST', '/v1/users', { name: 'bob', role: 'admin', token: true })
  return { dead, forwarded, purged, running, delayed, poison, link }
}

const point = '/v1/streams/prices/points/cache'

/** How to reach each dialog. Those that remove something come after the others that need it. */
function dialogsOf({
  dead,
  forwarded,
  purged,
  running,
  delayed,
  poison,
  link,
}: Awaited<ReturnType<typeof prepare>>): Record<string, Visit> {
  const queue = '/channels/jobs'
  const settings = `${queue}?tab=settings`
  const letters = '/dead-letters?channel=orders'
  const points = '/channels/prices?tab=points&point=cache'
  const [waiting, inFlight] = [`/messages/${delayed}`, `/messages/${running}`]
  return {
    'overview_expect MarkExpected': { at: '/', button: 'Mark as expected', row: 'nightly' },
    'declare Declare': { at: '/channels', button: 'Declare a channel' },
    'audit LastSeal': { at: '/audit', button: 'Seal now' },

    'pause Pause': { at: queue, button: 'Pause' },
    'queue_now RetryNow': { at: queue, button: 'Retry now' },
    'queue_now CancelKey': { at: queue, button: 'Cancel by key' },
    'queue_now Purge': { at: queue, button: 'Purge' },
    'queue_consumers Relieve': { at: queue, button: 'Release' },

    'dead_letter_commands Recover': { at: letters, button: 'Recover all' },
    'dead_letter_commands Purge': { at: letters, button: 'Purge all' },
    'circuits_close Close': { at: '/channels/orders', button: 'Close all' },
    'circuits Open': { at: '/channels/orders', button: 'Open a circuit' },
    'return ReturnAll': { at: '/channels/errors?tab=messages', button: 'Return all' },
    'return MoveAll': { at: '/channels/errors?tab=messages', button: 'Move all' },

    'return ReturnOne': { at: `/messages/${forwarded}`, button: 'Return' },
    'return MoveOne': { at: `/messages/${forwarded}`, button: 'Move' },
    'message_correct Correct': { at: `/messages/${dead}`, button: 'Correct' },
    'restore Restore': { at: `/messages/${purged}`, button: 'Restore' },
    'message_commands TakeAway': { at: inFlight, button: 'Revoke lease' },
    'message_commands CancelRunning': { at: inFlight, button: 'Cancel running job' },
    'message_commands DeliverNow': { at: waiting, button: 'Deliver now' },
    'message_commands Cancel': { at: waiting, button: 'Cancel message' },
    'message_commands Change': {
      at: waiting,
      button: 'Change',
      edit: {
        elsewhere: [`/v1/queues/jobs/messages/${delayed}`, { priority: 7 }],
        shows: ['Priority', '7'],
        fill: ['Deliver it in', '2h'],
        sends: { delay: '2h' },
      },
    },

    'settings DeleteChannel': { at: settings, button: 'Delete channel' },
    'settings ChangePolicy': {
      at: settings,
      button: 'Change settings',
      edit: {
        elsewhere: ['/v1/channels/jobs', { policy: { maxDeliveries: 7 } }],
        shows: ['Max deliveries', '7'],
        fill: ['Lease', '2h'],
        sends: { policy: { lease: '2h' } },
      },
    },
    'links Declare': { at: settings, button: 'Declare a link' },
    'links Change': {
      at: settings,
      button: 'Change',
      edit: {
        elsewhere: [`/v1/links/${link}`, { enabled: true, rewriteKey: 'old' }],
        shows: ['State', 'true'],
        fill: ['Other routing key', 'new'],
        sends: { rewriteKey: 'new' },
      },
    },
    'links Delete': { at: settings, button: 'Delete', row: 'copies', result: 'The link is deleted.' },
    'schedules RunNow': { at: settings, button: 'Run now' },
    'schedules Delete': { at: settings, button: 'Delete', row: 'yearly', result: 'The schedule is deleted.' },

    'stream_points Create': { at: points, button: 'Create' },
    'stream_points Skip': { at: points, button: 'Skip', displays: `/v1/messages/${poison}` },
    'point_reset Reset': { at: points, button: 'Reset' },
    'point_wait PointWait': {
      at: points,
      button: 'Expected wait',
      edit: {
        elsewhere: [point, { expectedWait: '30s' }],
        shows: ['Messages may wait for', '30s'],
        fill: ['Messages may wait for', '2h'],
        sends: { expectedWait: '2h' },
      },
    },
    'stream_points Scale': {
      at: points,
      button: 'Scale',
      edit: {
        elsewhere: [point, { partitions: 2 }],
        shows: ['Partitions', '2'],
        fill: ['Partitions', '4'],
        sends: { partitions: 4 },
      },
    },
    'stream_points Detail': { at: points, button: 'Delete', result: 'The point is deleted.' },

    'republish Plan': { at: '/republish?source=prices&target=jobs', button: 'Start the republish' },
    'republish List': { at: '/republish?source=prices&target=jobs', button: 'Resume', result: 'republished.' },

    'users Create': { at: '/users', button: 'Create a user' },
    'users NewToken': { at: '/users', button: 'New token', row: 'bob' },
    'users Tokens': { at: '/users', button: 'Revoke', row: 'bob', result: 'The token is revoked.' },
    'users Alter': {
      at: '/users',
      button: 'Change',
      row: 'bob',
      edit: {
        elsewhere: ['/v1/users/bob', { role: 'application', disabled: true }],
        shows: ['Role', 'application'],
        fill: ['Permissions', 'read:prices'],
        sends: { permissions: [{ rights: ['read'], channels: 'prices' }] },
      },
    },
    'users Delete': { at: '/users', button: 'Delete', row: 'bob', result: 'bob is deleted.' },
  }
}

const fieldsOf = (dialog: Locator) => dialog.locator('input:not([type=hidden]), select, textarea')

const valuesOf = (dialog: Locator) =>
  fieldsOf(dialog).evaluateAll((all: HTMLInputElement[]) => all.map((one) => (one.type === 'checkbox' ? one.checked : one.value)))

/** Runs in the page, and gives every field another value. */
function scramble(fields: (HTMLInputElement | HTMLSelectElement)[]): void {
  for (const field of fields) {
    if (field instanceof HTMLSelectElement) {
      field.selectedIndex = (field.selectedIndex + 1) % field.length
    } else if (field.type === 'checkbox') {
      field.click()
    } else {
      field.value += '1'
    }
    field.dispatchEvent(new Event('input', { bubbles: true }))
    field.dispatchEvent(new Event('change', { bubbles: true }))
  }
}

async function check(page: Page, broker: Broker, { button, row, displays, edit, result }: Visit, props: string[]): Promise<void> {
  const dialog = page.getByRole('dialog')
  const place = row ? page.getByRole('row').filter({ hasText: row }) : page.getByRole('main')
  const opener = place.getByRole('button', { name: button, exact: true })
  const [dismiss, confirm] = [dialog.locator('footer > [type=button]'), dialog.locator('[type=submit]')]
  const field = (name: string) =>
    dialog
      .locator('.field')
      .filter({ has: page.getByText(name, { exact: true }) })
      .locator('input, select, textarea')

  if (edit) {
    await broker.api('PATCH', ...edit.elsewhere)
  }
  const before = new Set(await page.requests())
  await opener.click()
  await expect(confirm).toBeEnabled()
  if (!props.includes('preview')) {
    const asked = (await page.requests()).filter(
      (sent) =>
        !before.has(sent) && new URL(sent.url()).pathname !== displays && /\/v1\/(?!channels\?|log\/identity)/.test(sent.url()),
    )
    expect(asked.length, 'what a dialog asks the broker is its load or its preview').toBeLessThanOrEqual(
      Number(props.includes('load')),
    )
  }
  const first = await valuesOf(dialog)
  if (first.length > 0) {
    await fieldsOf(dialog).evaluateAll(scramble)
    expect(await valuesOf(dialog)).not.toEqual(first)
    await dismiss.click()
    await opener.click()
    await expect.poll(() => valuesOf(dialog), 'what was abandoned is forgotten').toEqual(first)
  }
  if (edit) {
    await expect(field(edit.shows[0])).toHaveValue(edit.shows[1])
    await field(edit.fill[0]).fill(edit.fill[1])
    const [request] = await Promise.all([page.waitForRequest((sent) => sent.method() === 'PATCH'), confirm.click()])
    expect(request.postDataJSON()).toEqual(edit.sends)
    await expect(dismiss).toHaveText('Close')
  }
  if (result) {
    await confirm.click()
    await expect(dismiss).toHaveText('Close')
    await expect(opener).toHaveCount(0)
    await expect(dialog).toContainText(result)
  }
  await dismiss.click()
}

test('every dialog begins from the current state, and sends only what was changed', async ({ page, own: broker }) => {
  test.slow()
  const dialogs = Object.entries(dialogsOf(await prepare(broker)))
  const source = await dialogsInSource()
  expect(dialogs.map(([name]) => name).sort()).toEqual([...source.keys()].sort())
  expect(dialogs.flatMap(([name, { edit }]) => (edit ? name : [])).sort()).toEqual(having(source, 'edits').sort())

  await page.request.post(`${broker.url}/v1/session`, { headers: { Authorization: `Bearer ${broker.token}` } })
  await page.addInitScript(() => Object.assign(window, { setInterval: () => 0 })) // without polls, a page keeps its old state
  for (const [name, visit] of dialogs) {
    await test.step(name, async () => {
      if (page.url() !== broker.url + visit.at) {
        await page.goto(broker.url + visit.at)
      }
      await check(page, broker, visit, source.get(name) ?? [])
    })
  }
})

test('a dialog shows a refusal, an unknown outcome or a result, and sends once', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/outcomes', {})
  await page.setViewportSize(phone)
  await page.goto('/channels/outcomes?tab=settings')
  const dialog = page.getByRole('dialog')
  const [confirm, alert] = [dialog.locator('[type=submit]'), dialog.locator('footer').getByRole('alert')]
  const open = () => page.getByRole('button', { name: 'Change settings' }).click()
  let sent = 0
  let fate: 'refused' | 'lost' | undefined = 'refused'
  await page.route('**/v1/channels/outcomes', async (route) => {
    const changes = route.request().method() === 'PATCH'
    sent += Number(changes)
    if (changes && fate === 'refused') {
      return route.fallback({ postData: '{"policy":{"lease":"soon"}}' })
    }
    await (changes && fate === 'lost' ? route.fetch().then(() => route.abort()) : route.fallback())
  })

  await open()
  await confirm.click()
  await expect(dialog).toContainText('You have changed nothing.')
  await page.keyboard.press('Escape')

  await open()
  await dialog.getByLabel('Lease', { exact: true }).fill('soon')
  await expect(dialog.getByRole('alert')).toContainText('lease')
  await expect(confirm, 'the preview is a refusal').toBeDisabled()
  await dialog.getByLabel('Lease', { exact: true }).fill('1m')
  await confirm.dblclick({ delay: 100 })
  await expect(alert).toBeInViewport({ ratio: 1 })
  await expect(alert).not.toContainText('unknown')
  expect(sent).toBe(1)

  // The preview leaves out what somebody else has changed since the dialog opened.
  await broker.api('PATCH', '/v1/channels/outcomes', { policy: { maxDeliveries: 7 } })
  await dialog.getByLabel('Lease', { exact: true }).fill('2m')
  await expect(dialog.getByRole('table').locator('code')).toHaveText(['policy.lease'])
  await expect(alert, 'the refusal was about other input').toHaveCount(0)
  fate = 'lost'
  await confirm.click()
  await expect(alert).toContainText('The outcome is unknown.')

  fate = undefined
  await confirm.dblclick({ delay: 100 })
  await expect(dialog).toContainText('The settings hold now.')
  await expect(alert).toHaveCount(0)
  expect(sent).toBe(3)
})

test('after a lost response, trying again continues the work, or is not offered', async ({ page, broker }) => {
  await broker.api('POST', '/v1/config/apply', { channels: { cut: {}, 'cut.copies': {} } })
  await broker.publish('cut', { payload: 1 }, { payload: 2 }, { payload: 3 })
  await broker.fail('cut', 2, { action: 'deadLetter' })
  const dialog = page.getByRole('dialog')
  const confirm = dialog.locator('[type=submit]')
  const start = async (name: string, cut?: string) => {
    await page.getByRole('button', { name }).click()
    if (cut) {
      await page.route(cut, (route) =>
        route.request().postDataJSON()?.dryRun || route.request().method() === 'GET'
          ? route.fallback()
          : route.fetch().then(() => route.abort()),
      )
    }
    await confirm.click()
  }
  const copies = async () => (await broker.api('GET', '/v1/channels/cut.copies')).counts.ready

  await page.goto('/dead-letters?channel=cut')
  await start('Purge all', '**/dead-letters/purge')
  await expect(dialog).toContainText('The outcome is unknown.')
  await page.unrouteAll()
  await broker.fail('cut', 1, { action: 'deadLetter' })
  await confirm.click()
  await expect(dialog).toContainText('0 dead letters purged.')

  // The response breaks off after its first line, which has the ID.
  await page.goto('/republish?source=cut&target=cut.copies')
  await page.route('**/v1/republishes', async (route) => {
    if (route.request().headers().accept !== 'application/x-ndjson') {
      return route.fallback()
    }
    const unframed = await route.fetch({ headers: { ...route.request().headers(), 'accept-heartbeats': 'false' } })
    const [first] = (await unframed.text()).split('\n')
    await route.fulfill({ body: `${first}\nerror: {"status":503,"code":"shutting_down","detail":"The broker is stopping."}\n` })
  })
  await start('Start the republish')
  await expect(dialog).toContainText('The broker is stopping.')
  await page.unrouteAll()
  await dialog.getByRole('button', { name: 'Try again' }).click()
  await expect(dialog).toContainText('3 messages republished.')
  expect(await copies()).toBe(3)

  // Without its ID, a republish cannot be resumed.
  await page.goto('/republish?source=cut&target=cut.copies')
  await start('Start the republish', '**/v1/republishes')
  await expect(dialog).toContainText('The outcome is unknown.')
  await expect(dialog.locator('footer').getByRole('button')).toHaveText(['Close'])
  expect(await copies()).toBe(6)
})

test('a recovery past a circuit needs a choice, and a user who may not read gets no Undo', async ({ page, own: broker }) => {
  await broker.api('PUT', '/v1/channels/held', { mode: 'fifo' })
  const [, last] = await broker.publish('held', { routingKey: 'ann', payload: 1 }, { routingKey: 'ann', payload: 2 })
  await broker.fail('held', 1, { action: 'deadLetter' })
  const dialog = page.getByRole('dialog')
  const confirm = dialog.locator('[type=submit]')
  await page.goto(`${broker.url}/messages/${last}`)
  await page.getByRole('button', { name: 'Recover' }).click()
  await dialog.getByLabel('Close the circuit').uncheck()
  await expect(dialog).toContainText('This would overtake')
  await expect(confirm).toBeDisabled()
  await dialog.getByLabel('Let the selection overtake').check()
  await confirm.click()
  await expect(dialog).toContainText('1 dead letter recovered.')

  broker.token = (await broker.api('POST', '/v1/users', { name: 'ann', role: 'admin', token: true })).token
  const permissions = [{ rights: ['recover'], channels: 'held' }]
  const { token } = await broker.api('POST', '/v1/users', { name: 'bob', role: 'application', permissions, token: true })
  await page.request.post(`${broker.url}/v1/session`, { headers: { Authorization: `Bearer ${token}` } })
  await page.goto(`${broker.url}/channels/held`)
  await runCommand(page, 'Purge', 'now 1.', '1 message left the queue.')
  await expect(dialog.getByRole('link')).toHaveCount(0)
})

test('a running command keeps its dialog, and the next one begins with the form', async ({ page, broker }) => {
  await broker.api('PUT', '/v1/channels/escapes', {})
  await broker.publish('escapes', { payload: 1 })
  await page.goto('/channels/escapes')
  const dialog = page.getByRole('dialog')
  await page.getByRole('button', { name: 'Purge' }).click()
  await expect(dialog).toContainText('now 1.')
  const release = await hold(page, '**/purge')
  await dialog.getByRole('button', { name: 'Purge' }).click()
  for (let presses = 0; presses < 3; presses++) {
    await page.keyboard.press('Escape')
    await expect(page.locator('dialog:modal')).toContainText('Running…')
  }
  release()
  await expect(dialog).toContainText('1 message left the queue.')
  await page.keyboard.press('Escape')
  await broker.publish('escapes', { payload: 2 }, { payload: 3 })
  await page.getByRole('button', { name: 'Purge' }).click()
  await expect(dialog).toContainText('now 2.')

  // The broker hangs.
  await page.clock.install()
  const answer = await hold(page, '**/purge')
  await dialog.getByRole('button', { name: 'Purge' }).click()
  await expect(dialog.getByRole('button', { name: 'Cancel' })).toBeDisabled()
  await page.clock.runFor(11_000)
  await expect(dialog).toContainText('may still be carried out')
  await dialog.getByRole('button', { name: 'Close' }).click()
  await expect(dialog).toHaveCount(0)
  answer()
})
