// Takes the screenshots for docs/guides/console.md: make pictures. Other sizes and themes go to test-results for
// review.

import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { type Broker, test } from './broker'

const pages: Record<string, (broker: Broker) => Promise<string>> = {
  overview: async () => '/',
  channels: async () => '/channels',
  queue: async () => '/channels/invoices',
  past: async () => `/channels/invoices?asOf=${new Date(Date.now() - 150_000).toISOString()}`,
  try: async () => '/channels/invoices?tab=try&as=Python',
  'dead-letters': async () => '/dead-letters',
  schedules: async (broker) => {
    await playSchedules(broker)
    return '/schedules'
  },
  message: async (broker) => {
    const { deadLetters } = await broker.api('GET', '/v1/queues/invoices/dead-letters?limit=1')
    return `/messages/${deadLetters[0].messageId}`
  },
  flow: async (broker) => `/messages/${await playOrder(broker)}`,
  graph: async () => '/channels?view=graph',
}

/** Plays three scheduled jobs: one is done, one has failed, and one has reached no queue. */
async function playSchedules(broker: Broker): Promise<void> {
  const schedules = {
    'nightly-report': { cron: '0 3 * * *', channel: 'reports', payload: {} },
    'tax-export': { cron: '0 6 1 * *', channel: 'reports', payload: {} },
    'weekly-digest': { cron: '0 8 * * 1', channel: 'newsletters', payload: {} },
  }
  await broker.api('POST', '/v1/config/apply', {
    channels: { reports: {}, newsletters: { kind: 'exchange', type: 'fanout' } },
    schedules,
  })
  for (const name of Object.keys(schedules)) {
    await broker.api('POST', `/v1/schedules/${name}/run`, undefined, 'ann')
  }
  const { deliveries } = await broker.api('POST', '/v1/queues/reports/poll', { max: 1 })
  await broker.api('POST', '/v1/queues/reports/ack', { receipts: [deliveries[0].receipt] })
  await broker.fail('reports', 1, { action: 'deadLetter', reason: 'the certificate has expired' })
}

/** Plays one order whose parcel is slow, and whose mail fails. It returns the id of the order. */
async function playOrder(broker: Broker): Promise<number> {
  await broker.api('POST', '/v1/config/apply', {
    channels: { checkout: { kind: 'exchange', type: 'fanout' }, billing: {}, warehouse: {}, receipts: {}, parcels: {}, sms: {} },
    links: ['billing', 'warehouse'].map((target) => ({ source: 'checkout', target })),
  })
  const [order = 0] = await broker.publish('checkout', { payload: { order: 4711, total: 12.5 } })
  const handle = async (queue: string, waited: string, took: string, channel: string) => {
    await broker.age(waited)
    const { deliveries } = await broker.api('POST', `/v1/queues/${queue}/poll`, { lease: '10m' })
    await broker.age(took)
    const ack = [{ queue, receipts: [deliveries[0].receipt] }]
    await broker.api('POST', '/v1/transactions', { ack, publish: [{ channel, messages: [{ payload: { order: 4711 } }] }] })
  }
  await handle('billing', '1 s', '3 s', 'receipts')
  await broker.age('2 s')
  await broker.fail('receipts', 1, { action: 'deadLetter', reason: 'no such mailbox' })
  await handle('warehouse', '2 s', '4 s', 'parcels')
  await handle('parcels', '9 s', '17 s', 'sms')
  return order
}

/** Plays a morning in a shop: orders are paid and billed, and some fail. */
async function fill(broker: Broker): Promise<void> {
  await broker.api('POST', '/v1/config/apply', {
    channels: {
      orders: { kind: 'exchange', type: 'topic' },
      payments: { mode: 'fifo' },
      invoices: { policy: { maxDeliveries: 3 } },
      emails: {},
      accounting: { policy: { expectedWait: '25h' } },
      'orders.history': { kind: 'stream' },
    },
    links: ['payments', 'invoices', 'emails', 'accounting', 'orders.history'].map((target) => ({
      source: 'orders',
      target,
      match: { type: 'topic', pattern: '#' },
    })),
  })
  const order = (n: number) => ({
    routingKey: `customer-${n % 40}`,
    dedupId: `order-${n}`,
    payload: {
      order: n,
      customer: { id: n % 40, country: n % 29 ? 'DE' : 'XI' },
      lines: [{ sku: `A-${n % 12}`, price: 12.5 }],
      total: 12.5,
    },
  })
  await broker.leat('point', 'create', 'orders.history', 'search-index')
  for (let minute = 0, n = 4300; minute < 6; minute++) {
    const length = [44, 58, 49, 61, 52, 47][minute] ?? 0
    await broker.api('POST', '/v1/channels/orders/messages', { messages: Array.from({ length }, () => order(n++)) }, 'shop@web-2')
    for (const [queue, client] of [
      ['payments', 'payments@web-1'],
      ['invoices', 'billing@web-1'],
      ...(minute < 3 ? [['emails', 'mailer@web-1']] : []),
    ]) {
      const { deliveries } = await broker.api('POST', `/v1/queues/${queue}/poll`, { max: 55 }, client)
      const bad = (d: { payload: { customer: { country: string } } }) =>
        queue === 'invoices' && d.payload.customer.country === 'XI'
      const receipts = (wanted: boolean) =>
        deliveries.filter((d: never) => bad(d) === wanted).map((d: { receipt: string }) => d.receipt)
      await broker.api('POST', `/v1/queues/${queue}/ack`, { receipts: receipts(false) }, client)
      if (receipts(true).length > 0) {
        const failure =
          minute % 3
            ? { action: 'deadLetter', reason: `order ${n - 20} not found`, errorClass: 'OrderNotFound' }
            : { action: 'deadLetter', reason: 'no VAT rate for the country XI', errorClass: 'UnknownCountry' }
        await broker.api('POST', `/v1/queues/${queue}/nack`, { receipts: receipts(true), ...failure }, client)
      }
    }
    if (minute === 2) {
      await broker.leat('point', 'reset', 'orders.history', 'search-index', '--from', 'latest') // the point lags from here on, as if its reader had died
    }
    const { lastPosition } = await broker.api('GET', '/v1/status')
    for (const projection of ['stats', 'consumers']) {
      await broker.api('GET', `/v1/${projection}?minPosition=${lastPosition}&wait=1m`)
    }
    await broker.age('1 min')
  }
  // Fill the rest of the hour with scaled copies of the first minute's statistics.
  await broker.sql(`insert into leat.channel_minutes
    select earlier.* from leat.channel_minutes m, generate_series(1, 55) n,
      lateral (select 1 + 0.3 * sin(n / 6.0) + 0.1 * sin(n * 1.7) as f) s,
      jsonb_populate_record(m, jsonb_build_object('minute', m.minute - n * interval '1 min', 'waiting', 0, 'dead', 0, 'dead_lettered', 0, 'rejected', 0,
        'published', round(m.published * f), 'copied', round(m.copied * f), 'acked', round(m.acked * f))) earlier
    where m.minute = (select min(minute) from leat.channel_minutes)`)
  await broker.publish('payments', order(1))
  await broker.fail('payments', 1, { action: 'deadLetter', reason: 'card declined' })
}

test('pictures', async ({ page, broker }) => {
  test.setTimeout(900_000)
  const docs = join(import.meta.dirname, '../../../docs')
  const guide = await readFile(join(docs, 'guides/console.md'), 'utf8')
  await fill(broker)
  for (const [name, find] of Object.entries(pages)) {
    const address = await find(broker)
    for (const colorScheme of ['light', 'dark'] as const) {
      await page.emulateMedia({ colorScheme, reducedMotion: 'reduce' })
      await page.goto(address)
      for (const [size, width] of Object.entries({ wide: 1200, narrow: 360 })) {
        await page.setViewportSize({ width, height: name === 'overview' && size === 'wide' ? 1300 : 760 })
        const file = `${name}-${size}-${colorScheme}.png`
        await page.screenshot({ path: guide.includes(file) ? join(docs, 'console', file) : test.info().outputPath(file) })
      }
    }
  }
})
