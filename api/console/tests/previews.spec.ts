// The system goes on while a dialog is open. Each dialog with a preview needs an entry in changesOf.

import type { Locator } from '@playwright/test'
import { type Broker, expect, test } from './broker'
import { dialogsInSource, having } from './source'

interface Change {
  /** Prepares the broker, and returns the address of the page. */
  at: () => Promise<string>
  button: string
  fill?: (dialog: Locator) => Promise<unknown>
  shows: string
  /** What happens between the preview and the confirmation. */
  meanwhile: () => Promise<unknown>
  /** The result, or the refusal with the new preview. */
  ends: string | RegExp
  /** A resource, and what it has to say afterwards. */
  leaves: [path: string, state: object]
}

const refused = (preview: string) => new RegExp(`${preview}.*Nothing was done`)

const typing = (label: string, value: string) => (dialog: Locator) => dialog.getByLabel(label, { exact: true }).fill(value)

/** The changes, by the name of their dialog. Each has a channel of its own, whose name it gets. */
function changesOf(broker: Broker, name: string): Record<string, Change[]> {
  const api = broker.api.bind(broker)
  const [channel, queue, page] = [`/v1/channels/${name}`, `/v1/queues/${name}`, `/channels/${name}`]
  const [other, settings, letters] = [`${name}.other`, `${page}?tab=settings`, `/dead-letters?channel=${name}`]
  const [point, schedule] = [`/v1/streams/${name}/points/p`, `/v1/schedules/${name}`]
  const declare = async (spec = {}, second = {}) => {
    await api('PUT', channel, spec)
    await api('PUT', `/v1/channels/${other}`, second)
  }
  const publish = (keys: string, to = name) =>
    broker.publish(to, ...keys.split(' ').map((routingKey) => ({ routingKey, payload: 1 })))
  const fail = async (keys: string, action = 'deadLetter', source = name) => {
    await broker.fail(source, (await publish(keys, source)).length, { action })
  }
  const block = (key: string) => api('POST', `${queue}/circuits/open?routingKey=${key}`)
  /** Runs steps in order, and then returns an address. */
  const after =
    (address: string, ...steps: (() => Promise<unknown>)[]) =>
    async () => {
      for (const step of steps) {
        await step()
      }
      return address
    }
  const fifo = () => declare({ mode: 'fifo' })
  const two = () => publish('a a')
  const twoDead = () => fail('a b')
  const stream = after(
    '',
    () => declare({ kind: 'stream' }),
    two,
    () => api('PUT', point, { from: 'earliest' }),
  )
  const link = () => api('PUT', '/v1/links', { source: name, target: other })
  const readFour = after('', two, () => api('POST', `${point}/commit`, { offset: 3 }))
  const purge = () => api('POST', `${queue}/purge`, {})
  const points = `${page}?tab=points&point=p`
  return {
    'queue_now Purge': [
      {
        at: after(page, declare, two),
        button: 'Purge',
        shows: 'now 2.',
        meanwhile: () => publish('a'),
        ends: '2 messages left',
        leaves: [channel, { counts: { ready: 1 } }],
      },
      {
        at: after(page, declare, twoDead, two),
        button: 'Purge',
        shows: 'now 2.',
        meanwhile: () => api('POST', `${queue}/dead-letters/recover`, { all: true }),
        ends: refused('now 4.'),
        leaves: [channel, { counts: { ready: 4 } }],
      },
    ],
    'queue_now CancelKey': [
      {
        at: after(page, fifo, two),
        button: 'Cancel by key',
        fill: typing('Routing key', 'a'),
        shows: '2 waiting messages',
        meanwhile: () => publish('a'),
        ends: '2 messages left',
        leaves: [channel, { counts: { ready: 1 } }],
      },
    ],
    'queue_now RetryNow': [
      {
        at: after(
          page,
          () => declare({ policy: { retry: { baseDelay: '1h' } } }),
          () => fail('a b', 'retry'),
        ),
        button: 'Retry now',
        shows: '2 messages wait',
        meanwhile: () => fail('c', 'retry'),
        ends: '2 messages are due',
        leaves: [channel, { counts: { ready: 2, delayed: 1 } }],
      },
    ],
    'pause Pause': [
      {
        at: after(page, () => declare({ policy: { paused: 'deployment' } })),
        button: 'Resume',
        shows: 'deployment',
        meanwhile: () => api('PATCH', channel, { policy: { paused: 'fraud' } }),
        ends: refused('fraud'),
        leaves: [channel, { policy: { paused: 'fraud' } }],
      },
    ],
    'dead_letter_commands Recover': [
      {
        at: after(letters, fifo, twoDead),
        button: 'Recover all',
        shows: 'Close the 2 circuits',
        meanwhile: after(
          '',
          () => block('b'),
          () => fail('c'),
        ),
        ends: '1 dead letter recovered. 1 circuit closed.',
        leaves: [channel, { counts: { ready: 1, dead: 2, openCircuits: 2 } }],
      },
    ],
    'dead_letter_commands Purge': [
      {
        at: after(letters, declare, twoDead),
        button: 'Purge all',
        shows: '2 dead letters',
        meanwhile: () => fail('c'),
        ends: '2 dead letters purged',
        leaves: [channel, { counts: { dead: 1 } }],
      },
    ],
    'circuits_close Close': [
      {
        at: after(page, fifo, twoDead),
        button: 'Close all',
        shows: '2 routing keys',
        meanwhile: after(
          '',
          () => block('c'),
          () => publish('c'),
        ),
        ends: '2 circuits closed',
        leaves: [`/v1/circuits?channel=${name}`, { circuits: [{ routingKey: 'c', deadLetters: 1 }] }],
      },
    ],
    'return ReturnAll': [
      {
        at: after(
          `${page}?tab=messages`,
          () => declare({}, { policy: { deadLetterTo: name, deadLetterKeep: false } }),
          () => fail('a b', 'deadLetter', other),
        ),
        button: 'Return all',
        shows: '2 messages will be returned',
        meanwhile: () => fail('c', 'deadLetter', other),
        ends: '2 messages returned',
        leaves: [channel, { counts: { ready: 1 } }],
      },
    ],
    'return MoveAll': [
      {
        at: after(`${page}?tab=messages`, declare, two),
        button: 'Move all',
        fill: typing('Target queue', other),
        shows: '2 messages will be moved',
        meanwhile: () => publish('a'),
        ends: '2 messages moved',
        leaves: [channel, { counts: { ready: 1 } }],
      },
    ],
    'restore Restore': [
      {
        at: async () => {
          await after('', declare, two)()
          const { event } = await purge()
          await after('', () => publish('b b'), purge)() // somebody else's, of the same size
          return `${page}?tab=purged&undo=${event}`
        },
        button: 'Restore 2 messages',
        shows: '2 messages will be restored',
        meanwhile: after('', () => publish('c c'), purge),
        ends: '2 messages restored',
        leaves: [`${queue}/messages`, { messages: [{ routingKey: 'a' }, { routingKey: 'a' }] }],
      },
    ],
    'message_commands TakeAway': [
      {
        at: async () => {
          await after('', declare, () => publish('a'))()
          return `/messages/${(await api('POST', `${queue}/poll`, {})).deliveries[0].messageId}`
        },
        button: 'Revoke lease',
        shows: 'cannot settle the message',
        meanwhile: after(
          '',
          () => api('POST', `${queue}/consumers/release`, { consumer: 'test' }),
          () => api('POST', `${queue}/poll`, {}),
        ),
        ends: 'Nothing has changed.',
        leaves: [channel, { counts: { inFlight: 1 } }],
      },
    ],
    'point_reset Reset': [
      {
        at: after(points, stream),
        button: 'Reset',
        fill: (dialog) => dialog.getByLabel('To').selectOption('latest'),
        shows: 'miss 2 messages',
        meanwhile: two,
        ends: 'at offset 2 now',
        leaves: [point, { next: 2 }],
      },
      {
        at: after(points, stream),
        button: 'Reset',
        fill: (dialog) => dialog.getByLabel('To').selectOption('latest'),
        shows: 'miss 2 messages',
        meanwhile: readFour,
        ends: 'at offset 4 now',
        leaves: [point, { next: 4 }],
      },
      {
        at: after(points, stream),
        button: 'Reset',
        shows: 'no message again',
        meanwhile: readFour,
        ends: refused('4 messages again'),
        leaves: [point, { next: 4 }],
      },
    ],
    'stream_points Create': [
      {
        at: after(points, stream),
        button: 'Create',
        fill: async (dialog) => {
          await typing('Name', 'q')(dialog)
          await dialog.getByLabel('Begin at').selectOption('latest')
        },
        shows: 'no message from there on',
        meanwhile: two,
        ends: 'is at offset 2.',
        leaves: [`/v1/streams/${name}/points/q`, { lag: 2 }],
      },
    ],
    'republish Plan': [
      {
        at: after(`/republish?source=${name}&target=${other}`, declare, two),
        button: 'Start the republish',
        shows: '2 new messages',
        meanwhile: two,
        ends: '2 messages republished',
        leaves: [`/v1/channels/${other}`, { counts: { ready: 2 } }],
      },
    ],
    'schedules RunNow': [
      {
        at: after(settings, declare, () => api('PUT', schedule, { cron: '0 0 1 7 *', channel: name, payload: 'old' })),
        button: 'Run now',
        shows: 'old',
        meanwhile: () => api('PUT', schedule, { cron: '0 0 1 7 *', channel: name, payload: 'new' }),
        ends: refused('"new"'),
        leaves: [channel, { counts: { ready: 0 } }],
      },
    ],
    'declare Declare': [
      {
        at: after('/channels'),
        button: 'Declare a channel',
        fill: typing('Name', name),
        shows: 'New channel',
        meanwhile: fifo,
        ends: refused('exists'),
        leaves: [channel, { mode: 'fifo' }],
      },
    ],
    'settings ChangePolicy': [
      {
        at: after(settings, declare),
        button: 'Change settings',
        fill: typing('Lease', '2m'),
        shows: '30s2m0s',
        meanwhile: () => api('PATCH', channel, { policy: { lease: '5m' } }),
        ends: refused('5m0s2m0s'),
        leaves: [channel, { policy: { lease: '5m0s' } }],
      },
    ],
    'settings DeleteChannel': [
      {
        at: after(settings, declare),
        button: 'Delete channel',
        shows: 'Publishes to it fail',
        meanwhile: link,
        ends: refused('is deleted too'),
        leaves: [channel, { name }],
      },
    ],
    'links Declare': [
      {
        at: after(settings, declare),
        button: 'Declare a link',
        fill: typing('To', other),
        shows: 'New link',
        meanwhile: () => api('PUT', '/v1/links', { source: name, target: other, enabled: false }),
        ends: refused('exists'),
        leaves: [`/v1/links?source=${name}`, { links: [{ enabled: false }] }],
      },
    ],
    'links Change': [
      {
        at: after(settings, declare, link),
        button: 'Change',
        fill: async (dialog) => {
          await dialog.getByLabel('Routing key of the copies').selectOption('other')
          await typing('Other routing key', 'mine')(dialog)
        },
        shows: 'mine',
        meanwhile: async () => api('PATCH', `/v1/links/${(await link()).id}`, { rewriteKey: 'theirs' }),
        ends: refused('theirs'),
        leaves: [`/v1/links?source=${name}`, { links: [{ rewriteKey: 'theirs' }] }],
      },
    ],
  }
}

test('no command does more than its preview has shown', async ({ page, own: broker }) => {
  test.slow()
  const tested = Object.entries(changesOf(broker, '')).flatMap(([name, changes]) => changes.map((_, n) => [name, n] as const))
  expect(tested.map(([name]) => name)).toEqual(expect.arrayContaining(having(await dialogsInSource(), 'preview')))

  await page.addInitScript(() => Object.assign(window, { setInterval: () => 0 })) // without polls, a preview keeps its old state
  const dialog = page.getByRole('dialog')
  for (const [index, [name, n]] of tested.entries()) {
    await test.step(`${name} ${n + 1}`, async () => {
      const change = changesOf(broker, `c${index}`)[name]?.[n]
      const { at, button, fill, shows, meanwhile, ends, leaves } = change as Change
      await page.goto(broker.url + (await at()))
      await page.getByRole('button', { name: button, exact: true }).click()
      await fill?.(dialog)
      const confirm = dialog.locator('[type=submit]')
      await expect(dialog).toContainText(shows)
      await expect(confirm).toBeEnabled()
      await meanwhile()
      await confirm.click()
      await expect(dialog).toContainText(ends)
      expect(await broker.api('GET', leaves[0])).toMatchObject(leaves[1])
    })
  }
})
