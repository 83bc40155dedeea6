import { readFile } from 'node:fs/promises'
import type { Page } from '@playwright/test'
import { type Broker, cellsOf, expect, expectAccessible, expectFits, laptop, phone, runCommand, test } from './broker'

const movesTo = (deadLetterTo: string, more = {}) => ({ policy: { deadLetterTo, deadLetterKeep: false, ...more } })

async function declare(broker: Broker, channels: Record<string, object>): Promise<void> {
  for (const [name, spec] of Object.entries(channels)) {
    await broker.api('PUT', `/v1/channels/${name}`, spec)
  }
}

/** Publishes a message, which then fails for good. */
async function failIn(broker: Broker, queue: string, reason: string, message = {}): Promise<number> {
  const [id = 0] = await broker.publish(queue, { payload: 1, ...message })
  await broker.fail(queue, 1, { action: 'deadLetter', reason })
  return id
}

const readyIn = async (broker: Broker, queue: string) => (await broker.api('GET', `/v1/channels/${queue}`)).counts.ready

const summaryOf = (page: Page) => page.locator('main .note').first()
const lineageOf = (page: Page) => page.getByRole('list', { name: 'Lineage' }).getByRole('listitem')

test('a forwarded failure is a failure, until somebody returns it', async ({ page, broker }) => {
  await declare(broker, { 'one.errors': {}, 'one.mails': movesTo('one.errors') })
  const id = await failIn(broker, 'one.mails', '<b>no such mailbox</b>')
  await page.goto(`/messages/${id}`)
  await expect(page.locator('main .state').first()).toHaveText('failed')
  await expect(page.locator('main .state').first()).toHaveClass(/dead/)
  await expect(summaryOf(page)).toContainText(/It failed in one.mails .*<b>no such mailbox<\/b>.*forwarded it to one.errors/)
  await expect(page.locator('.life li')).toHaveText([
    /published/,
    /delivered/,
    /dead-lettered by test: <b>no such mailbox/,
    /forwarded by the queue, to one.errors/,
  ])
  await expect(page.locator('main')).not.toContainText(/recovered|redriven/)
  await expect(page.getByRole('button', { name: 'Return' })).toHaveCount(0)
  await expectAccessible(page)

  await summaryOf(page).locator('.id').click()
  await expect(summaryOf(page)).toContainText(`message ${id} failed in one.mails: <b>no such mailbox</b>`)
  await runCommand(page, 'Return', 'leaves one.errors, and goes back to one.mails', '1 message returned to one.mails.')
  await page.getByRole('button', { name: 'Close' }).click()
  expect([await readyIn(broker, 'one.errors'), await readyIn(broker, 'one.mails')]).toEqual([0, 1])
  await expect(summaryOf(page)).toContainText('console returned it from one.errors to one.mails')
  await expect(page.locator('.life li').last()).toContainText('returned by console, to one.mails')
  await expect(lineageOf(page)).toHaveText([/one.mails failed, returned/, /one.errors returned/, /one.mails ready returned here/])
  await expect(page.getByRole('button', { name: 'Return' })).toHaveCount(0)

  await lineageOf(page).last().getByRole('link').click()
  await expect(summaryOf(page)).toContainText(/Waits for a consumer.*console returned it from one.errors/)
  await expect(page.locator('.life li')).toHaveText([/returned by console from one.errors/])
  await page.goto(`/messages/${id}`)
  await expect(summaryOf(page)).toContainText('console returned it from there')
})

test('an error queue lists where its messages failed, and returns them', async ({ page, broker }) => {
  await declare(broker, {
    'all.errors': {},
    'all.billing': movesTo('all.errors'),
    'all.mails': movesTo('all.errors'),
    'all.parcels': movesTo('all.errors'),
    'all.keeps': movesTo('all.errors', { deadLetterKeep: true }),
  })
  await failIn(broker, 'all.billing', 'card declined')
  await failIn(broker, 'all.mails', 'no such mailbox')
  await failIn(broker, 'all.parcels', 'no address')
  await failIn(broker, 'all.keeps', 'no stock')
  await broker.publish('all.errors', { payload: 'by hand' })

  await page.setViewportSize(laptop)
  await page.goto('/channels/all.billing')
  await expect(page.getByText('new ones go to all.errors')).toBeVisible()
  await page.goto('/channels/all.billing?tab=messages&state=dead')
  await expect(page.getByText('has forwarded failed messages to all.errors')).toBeVisible()
  await page.goto('/dead-letters?channel=all.billing')
  await page.locator('main .empty').getByRole('link', { name: 'all.errors' }).click()
  await expect(page.getByRole('table').getByRole('row')).toHaveText([
    /Details/,
    /failed in all.billing (just now|.* ago).*card declined/,
    /failed in all.mails.*no such mailbox/,
    /failed in all.parcels.*no address/,
    /failed in all.keeps.*no stock/,
    /^(?!.*failed in).*by hand/,
  ])
  await expectFits(page)
  await expectAccessible(page)

  const dialog = page.getByRole('dialog')
  await page.getByRole('button', { name: 'Return all' }).click()
  await dialog.getByLabel('Only those that failed in').fill('all.mails')
  await expect(dialog).toContainText('1 message will be returned to all.mails.')
  await dialog.getByRole('button', { name: 'Return all' }).click()
  await expect(dialog).toContainText('1 message returned to all.mails.')
  expect(await readyIn(broker, 'all.errors')).toBe(4)

  await page.setViewportSize(phone)
  await expectFits(page) // the list, with its reasons
  await page.goto('/channels/all.errors')
  await runCommand(page, 'Return all', '2 messages will be returned', '2 messages returned: 1 to all.billing, 1 to all.parcels.')
  const staying = dialog.getByRole('table', { name: 'Messages that stay' })
  await expect(cellsOf(staying, 'Staying')).toHaveText(['1', '1'])
  await expect(staying.getByRole('row', { name: /all.keeps/ })).toContainText('recover')
  await expectFits(page)
  await expectAccessible(page)
  expect(await Promise.all(['errors', 'billing', 'mails', 'keeps'].map((q) => readyIn(broker, `all.${q}`)))).toEqual([2, 1, 1, 0])

  await page.goto('/channels/all.billing')
  await expect(page.getByRole('button', { name: 'Return all' })).toHaveCount(0)
})

test('a flow and a schedule say why a message failed, and where it went', async ({ page, broker }) => {
  await declare(broker, { 'run.errors': {}, 'run.orders': {}, 'run.mails': movesTo('run.errors') })
  const [order] = await broker.publish('run.orders', { payload: 1 })
  await failIn(broker, 'run.mails', 'no such mailbox', { causedBy: [order] })
  await page.goto(`/messages/${order}`)
  const failed = page.getByRole('list', { name: 'Timeline' }).locator('.failed')
  await expect(failed).toHaveText([/run.mails failed.*no such mailbox.*forwarded to run.errors/])
  await expect(page.getByRole('region', { name: 'Messages and their causes' }).locator('.failed')).toHaveText([
    /run.mails.*failed/,
  ])

  await broker.api('PUT', '/v1/schedules/run.digest', { cron: '0 0 29 2 *', channel: 'run.mails', payload: 1 })
  await broker.api('POST', '/v1/schedules/run.digest/run')
  await broker.fail('run.mails', 1, { action: 'deadLetter', reason: 'no template' })
  await page.goto('/schedules?search=run.digest')
  await expect(page.locator('.problems')).toContainText(/failed.*no template.*in run.mails, forwarded to run.errors/)
  await expect(page.locator('.problems .state')).toHaveClass(/dead/)
})

test('a schedule says that a circuit holds its run', async ({ page, broker }) => {
  await declare(broker, { 'held.jobs': { mode: 'fifo' } })
  await failIn(broker, 'held.jobs', 'no template', { routingKey: 'digest' })
  const schedule = { cron: '0 0 29 2 *', channel: 'held.jobs', routingKey: 'digest', overlap: 'skip', payload: 1 }
  await broker.api('PUT', '/v1/schedules/held.digest', schedule)
  const { messageId } = await broker.api('POST', '/v1/schedules/held.digest/run')
  await page.goto('/schedules?search=held.digest')
  await expect(page.locator('.problems')).toContainText(`A circuit holds the unfinished run, message ${messageId}`)
})

test('a retry loop and a delay queue are no failure', async ({ page, broker }) => {
  await declare(broker, { 'loop.work': {}, 'loop.wait': movesTo('loop.work', { messageTtl: '10ms', deadLetterExpired: true }) })
  await broker.api('PATCH', '/v1/channels/loop.work', movesTo('loop.wait'))
  const retried = await failIn(broker, 'loop.work', 'timeout')
  await expect.poll(() => readyIn(broker, 'loop.work')).toBe(1)
  await page.goto(`/messages/${retried}`)
  await expect(summaryOf(page)).toContainText(/timeout.*forwarded it to loop.wait.*to retry it later/)
  await expect(lineageOf(page)).toHaveText([/loop.work failed, retried/, /loop.wait passed on/, /loop.work ready/])
  await expect(page.locator('main .state.dead')).toHaveCount(0)

  await declare(broker, {
    'delay.work': {},
    'delay.wait': movesTo('delay.work', { messageTtl: '10ms', deadLetterExpired: true }),
  })
  const [id] = await broker.publish('delay.wait', { payload: 1 })
  await expect.poll(() => readyIn(broker, 'delay.work')).toBe(1)
  await page.goto(`/messages/${id}`)
  await expect(summaryOf(page)).toContainText(/Its wait in delay.wait ended.*went on to delay.work/)
  await expect(lineageOf(page)).toHaveText([/delay.wait passed on/, /delay.work ready/])
  for (const go of [() => summaryOf(page).locator('.id').click(), () => page.goto('/channels/delay.work')]) {
    await go()
    await expect(page.getByRole('button', { name: 'Return' })).toHaveCount(0)
  }
  await page.goto('/channels/delay.work?tab=messages')
  await expect(page.getByRole('table')).toContainText('expired in delay.wait')
  await expect(page.getByRole('button', { name: 'Return' })).toHaveCount(0)
})

test('a user who may not read the error queue sees the failure, but not where it went', async ({ page, own: broker }) => {
  await declare(broker, { secret: {}, mails: movesTo('secret') })
  const id = await failIn(broker, 'mails', 'no such mailbox')
  broker.token = (await broker.api('POST', '/v1/users', { name: 'ann', role: 'admin', token: true })).token
  const permissions = [{ rights: ['read'], channels: 'mails' }]
  const { token } = await broker.api('POST', '/v1/users', { name: 'support', role: 'application', permissions, token: true })
  await page.goto(`${broker.url}/messages/${id}`)
  await page.getByLabel('Password or token').fill(token)
  await page.getByRole('button', { name: 'Log in', exact: true }).click()
  await expect(summaryOf(page)).toContainText(/no such mailbox.*forwarded it to an error queue/)
  await expect(page.locator('main')).not.toContainText(/secret|undefined/)
})

test('the overview and the dead letters name an error queue, and advise no consumer', async ({ page, own: broker }) => {
  await declare(broker, { errors: {}, mails: movesTo('errors') })
  await broker.publish('errors', ...Array.from({ length: 60 }, () => ({ payload: 'ordinary' })))
  await failIn(broker, 'mails', 'no such mailbox')
  await failIn(broker, 'mails', 'no such mailbox')
  const row = page.getByRole('table', { name: /Channels in trouble/ }).getByRole('row', { name: /^errors/ })
  await page.goto(broker.url)
  await expect(row).toContainText('Error queue with 2 messages')

  await page.goto(`${broker.url}/dead-letters`)
  const listed = page.getByRole('table', { name: /failed elsewhere/ })
  await expect(listed.getByRole('cell')).toHaveText(['errors', '2'])
  await expectAccessible(page)
  await listed.getByRole('link').click()
  const [download] = await Promise.all([
    page.waitForEvent('download'),
    page.getByRole('button', { name: 'Download CSV' }).click(),
  ])
  expect(await readFile(await download.path(), 'utf8')).toContain('no such mailbox')

  await broker.age('3 hours')
  await page.goto(broker.url)
  await expect(row.getByRole('button', { name: 'Mark as expected' })).toBeVisible()
  await expect(row).toContainText('Error queue with 2 messages')
  await row.getByRole('link', { name: 'Review failures' }).click()
  await expect(page.getByRole('button', { name: 'Return all' })).toBeVisible()
  await page.goto(`${broker.url}/channels/errors`)
  await expect(page.getByText('An error queue needs no consumer')).toBeVisible()

  await broker.publish('mails', { payload: 'late' })
  await broker.age('4 min')
  await broker.fail('mails', 1, { action: 'deadLetter' })
  await broker.api('DELETE', '/v1/channels/mails?force=true')
  await page.reload()
  await expect(page.getByText('An error queue needs no consumer')).toBeVisible()
  await page.goto(broker.url)
  await expect(row).toContainText('Error queue with 3 messages')
  const { messages } = await broker.api('GET', '/v1/queues/errors/messages')
  await page.goto(`${broker.url}/messages/${messages.at(-1).messageId}`)
  await expect(summaryOf(page)).toContainText(/Waits in an error queue. It came (just now|\d+ s ago)/)
})

test('messages that a framework has published move to a named queue', async ({ page, broker }) => {
  await declare(broker, { 'move.errors': {}, 'move.work': {}, 'move.mails': movesTo('move.errors') })
  const [id] = await broker.publish('move.errors', { payload: 1 }, { payload: 2 }, { payload: 3 })
  const dialog = page.getByRole('dialog')
  const move = async (name: string) => {
    await page.getByRole('button', { name, exact: true }).click()
    await dialog.getByLabel('Target queue').fill('move.work')
    await dialog.getByRole('button', { name, exact: true }).click()
  }
  await page.goto(`/messages/${id}`)
  await move('Move')
  await expect(dialog).toContainText('1 message moved to move.work.')

  await page.goto('/channels/move.errors?tab=messages')
  await move('Move all')
  await expect(dialog).toContainText('2 messages moved to move.work.')
  await expectAccessible(page)
  expect([await readyIn(broker, 'move.errors'), await readyIn(broker, 'move.work')]).toEqual([0, 3])

  const failed = await failIn(broker, 'move.mails', 'no such mailbox')
  await broker.api('POST', '/v1/queues/move.errors/dead-letters/return', { all: true, to: 'move.work' })
  await page.goto(`/messages/${failed}`)
  await expect(summaryOf(page)).toContainText('test moved it from there')
  await expect(lineageOf(page)).toHaveText([/move.mails failed/, /move.errors moved/, /move.work ready moved here/])
})
