// Starts brokers for tests. Each worker has one, with a PostgreSQL of its own.

import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { mkdtemp, readFile, rm } from 'node:fs/promises'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { test as base, expect, type Locator, type Page } from '@playwright/test'
import type axe from 'axe-core'

export { expect }

const program = join(import.meta.dirname, '../../../bin/leat')

export class Broker {
  private process?: ChildProcess
  token = ''

  private constructor(
    readonly data: string,
    readonly port: number,
  ) {}

  static async start(): Promise<Broker> {
    const broker = new Broker(await mkdtemp(join(tmpdir(), 'leat-console-')), await freePort())
    await broker.restart()
    return broker
  }

  get url() {
    return `http://127.0.0.1:${this.port}`
  }

  /** Starts the broker again, after kill, with further flags of leat serve. */
  async restart(...flags: string[]): Promise<void> {
    const log: string[] = []
    this.process = spawn(program, ['serve', '--data', this.data, '--listen', `127.0.0.1:${this.port}`, ...flags])
    this.process.stderr?.on('data', (line) => log.push(String(line)))
    const end = Date.now() + 60_000
    while (Date.now() < end && this.process.exitCode === null) {
      const response = await fetch(`${this.url}/readyz`).catch(() => undefined)
      if (response?.ok) {
        return
      }
      await new Promise((resolve) => setTimeout(resolve, 50))
    }
    throw new Error(`the broker did not start:\n${log.join('')}`)
  }

  async kill(signal: 'SIGKILL' | 'SIGTERM' = 'SIGKILL'): Promise<void> {
    const { process } = this
    if (process && process.exitCode === null && process.signalCode === null) {
      const ended = new Promise((resolve) => process.once('exit', resolve))
      process.kill(signal)
      await ended
    }
  }

  /** Makes the broker hang while a function runs: it keeps its connections, and responds to nothing. */
  async frozen(meanwhile: () => Promise<void>): Promise<void> {
    this.process?.kill('SIGSTOP')
    try {
      await meanwhile()
    } finally {
      this.process?.kill('SIGCONT')
    }
  }

  async remove(): Promise<void> {
    await this.kill('SIGTERM')
    await rm(this.data, { recursive: true, force: true })
  }

  /** Calls the HTTP API, and returns the response. */
  // biome-ignore lint/suspicious/noExplicitAny: tests read single fields of many responses
  async api(method: string, path: string, body?: unknown, client = 'test'): Promise<any> {
    const response = await fetch(this.url + path, {
      method,
      headers: {
        'Content-Type': 'application/json',
        'Leat-Client': client,
        ...(this.token && { Authorization: `Bearer ${this.token}` }),
      },
      body: body === undefined ? undefined : JSON.stringify(body),
    })
    const text = await response.text()
    if (!response.ok) {
      throw new Error(`${method} ${path}: ${response.status} ${text}`)
    }
    return text && JSON.parse(text)
  }

  /** Runs the command leat, and returns what it prints. */
  async leat(...args: string[]): Promise<string> {
    const env = { ...process.env, LEAT_URL: this.url, LEAT_TOKEN: this.token }
    return (await promisify(execFile)(program, args, { env })).stdout
  }

  /** Runs SQL as the owner of the database, and returns what psql prints. */
  async sql(text: string): Promise<string> {
    const { databaseUrl } = await this.api('GET', '/v1/status')
    return (await promisify(execFile)('psql', ['-AtX', '-v', 'ON_ERROR_STOP=1', '-d', databaseUrl, '-c', text])).stdout
  }

  /** Publishes messages, and returns their ids. */
  async publish(channel: string, ...messages: object[]): Promise<number[]> {
    const { messages: published } = await this.api('POST', `/v1/channels/${channel}/messages`, { messages })
    return published.map((m: { messageId: number }) => m.messageId)
  }

  /** Moves all that has happened so far into the past, by an interval such as 10 min. */
  async age(interval: string): Promise<void> {
    await this.sql(`set session_replication_role = replica;
      update leat.events set at = at - '${interval}'::interval;
      update leat.queue_runs set died_at = died_at - '${interval}'::interval;
      update leat.point_cursors set committed_at = committed_at - '${interval}'::interval;
      update leat.consumer_activity set last_seen = last_seen - '${interval}'::interval;
      update leat.channel_minutes set minute = minute - '${interval}'::interval - '100 years'::interval;
      update leat.channel_minutes set minute = minute + '100 years'::interval`)
  }

  /** Takes the next messages of a queue, and settles them, as in fail('orders', 2, { action: 'deadLetter', reason: 'no stock' }). */
  async fail(queue: string, max: number, how: object): Promise<void> {
    const { deliveries } = await this.api('POST', `/v1/queues/${queue}/poll`, { max })
    await this.api('POST', `/v1/queues/${queue}/nack`, {
      receipts: deliveries.map((d: { receipt: string }) => d.receipt),
      ...how,
    })
  }
}

let portsTaken = 0

/**
 * Returns a port that stays free while a broker starts or restarts. So it is below the ports that the system hands to any
 * program that asks for one, and in a block of 20 that depends on this worker's process.
 */
export async function freePort(): Promise<number> {
  for (;;) {
    const port = 10_100 + (((process.pid % 250) * 20 + portsTaken++) % 5000) // fetch and browsers refuse 10080
    const free = await new Promise((resolve) => {
      const server = createServer().once('error', () => resolve(false))
      server.listen(port, '127.0.0.1', () => server.close(() => resolve(true)))
    })
    if (free) {
      return port
    }
  }
}

// biome-ignore lint/correctness/noEmptyPattern: Playwright wants a pattern
async function running({}, use: (broker: Broker) => Promise<void>): Promise<void> {
  const broker = await Broker.start()
  await use(broker)
  await broker.remove()
}

/** The factor by which polling is sped up in tests. */
export const speed = 5

/** Runs in the page. It shortens the intervals of the page, and the age of the shared responses that it accepts. */
function hurry(speed: number) {
  const every = window.setInterval.bind(window)
  Object.assign(window, { setInterval: (tick: () => void, ms: number) => every(tick, ms / speed) })
  const plain = window.fetch.bind(window)
  window.fetch = (input: RequestInfo | URL, init?: RequestInit) => {
    const headers = new Headers(init?.headers)
    const age = /max-age=(\d+)/.exec(headers.get('Cache-Control') ?? '')?.[1]
    if (age) {
      // Omit max-stale. It lets the broker cache a response for 50 times as long as it took to compute, which can
      // exceed the timeout of an assertion.
      headers.set('Cache-Control', `max-age=${Math.floor(Number(age) / speed)}`)
    }
    return plain(input, { ...init, headers })
  }
}

/** For a condition that needs a slow poll of the page, a backoff, or a periodic task of the broker. */
export const eventually = { timeout: 30_000 }

/** Waits until the console says that the page has loaded. Every navigation and action does this by itself. */
export async function expectLoaded(page: Page): Promise<void> {
  await page.locator('#app[aria-busy=false]').waitFor({ state: 'attached' })
}

/** The pages on which a test holds back a request, so that they cannot finish loading. */
const held = new WeakSet<Page>()

/** Makes methods return only when the page has loaded whatever they have led to. */
function awaitLoads<T extends object>(target: T, methods: (keyof T)[], pageOf: (self: T) => Page): void {
  for (const name of methods) {
    const plain = target[name] as (...args: unknown[]) => Promise<unknown>
    target[name] = async function (this: T, ...args: unknown[]) {
      const result = await plain.apply(this, args)
      if (!held.has(pageOf(this))) {
        await expectLoaded(pageOf(this))
      }
      return result
    } as T[keyof T]
  }
}

let locatorsWait = false // locators are patched only once, as all pages of a worker share their prototype

function awaitLoadsOf(page: Page): void {
  awaitLoads(page, ['goto', 'reload', 'goBack', 'goForward'], () => page)
  awaitLoads(page.keyboard, ['press', 'type'], () => page)
  if (!locatorsWait) {
    locatorsWait = true
    const locators: Locator = Object.getPrototypeOf(page.locator('html'))
    awaitLoads(locators, ['click', 'fill', 'press', 'check', 'uncheck', 'selectOption'], (locator) => locator.page())
  }
}

/** Delays every response by some milliseconds, as a slow link would. */
export async function slowDown(page: Page, delay: number): Promise<void> {
  await page.route('**', async (route) => {
    await new Promise((resolve) => setTimeout(resolve, delay))
    await route.fallback()
  })
}

/**
 * A test with a browser page on a broker. The tests of a worker share its broker, so use unique channel names, or
 * the `own` fixture for a private broker. A test fails if its page violates the Content Security Policy, or throws.
 */
export const test = base.extend<{ page: Page; own: Broker }, { broker: Broker }>({
  own: [running, { timeout: 90_000 }],
  broker: [running, { scope: 'worker', timeout: 90_000 }],
  baseURL: async ({ broker }, use) => use(broker.url),
  page: async ({ page }, use) => {
    const faults: string[] = []
    page.on('pageerror', (error) => faults.push(String(error)))
    page.on('console', (message) => /Content Security Policy/.test(message.text()) && faults.push(message.text()))
    await page.addInitScript(hurry, speed)
    awaitLoadsOf(page)
    if (process.env.DELAY) {
      await slowDown(page, Number(process.env.DELAY))
    }
    await use(page)
    expect(faults).toEqual([])
  },
})

/** Opens the dialog of a command, checks what it announces, confirms it, and checks its result. The dialog stays open. */
export async function runCommand(page: Page, name: string, announced: string | RegExp, result: string | RegExp): Promise<void> {
  const dialog = page.getByRole('dialog')
  await page.getByRole('button', { name, exact: true }).click()
  await expect(dialog).toContainText(announced)
  await dialog.getByRole('button', { name, exact: true }).click()
  await expect(dialog).toContainText(result)
}

/** The cells under some headings, in the tables of a page or in a part of them. */
export function cellsOf(within: Page | Locator, ...headings: string[]): Locator {
  const isUnder = (heading: string) => {
    const th = `ancestor::table/thead/tr/th[.="${heading}"]`
    return `(${th} and count(preceding-sibling::td) = count(${th}/preceding-sibling::*))`
  }
  return within.locator(`xpath=.//td[ancestor::tbody][${headings.map(isUnder).join(' or ')}]`)
}

/** The window of a small phone. */
export const phone = { width: 360, height: 740 }

/** The window of a small laptop. */
export const laptop = { width: 1360, height: 850 }

/** Holds back the requests to an address until the returned function is called. Meanwhile, actions do not wait for the page. */
export async function hold(page: Page, address: string): Promise<() => void> {
  let release = () => {}
  const released = new Promise<void>((resolve) => {
    release = resolve
  })
  await page.route(address, (route) => released.then(() => route.fallback()))
  held.add(page)
  return () => {
    held.delete(page)
    release()
  }
}

/** Checks that nothing of the page has to be scrolled sideways, apart from the menu. */
export async function expectFits(page: Page): Promise<void> {
  await expectLoaded(page)
  const wide = () =>
    page
      .locator('html, .table, .chart, dialog[open]')
      .evaluateAll((all) => all.filter((box) => box.scrollWidth > box.clientWidth).map((box) => box.outerHTML.slice(0, 150)))
  await expect.poll(wide).toEqual([]) // a chart follows the width of the window a frame later
}

/** Checks that the page fits, and that no reason of a failure, no date field and no choice is cut off. */
export async function expectUncut(page: Page): Promise<void> {
  await expectFits(page)
  const cut = await page.locator('main :is(.why > *, select, [type=datetime-local])').evaluateAll((all) =>
    all.flatMap((box) => {
      const { clientWidth: width, style } = box as HTMLElement
      if (box.matches('.why > *')) {
        return box.scrollWidth > width || box.scrollHeight > box.clientHeight + 1 ? box.outerHTML : []
      }
      style.width = 'max-content'
      const needed = box.clientWidth
      style.width = ''
      return needed > width ? box.outerHTML : []
    }),
  )
  expect(cut).toEqual([])
}

/** Checks the loaded page for accessibility violations under WCAG 2.2 AA. */
export async function expectAccessible(page: Page): Promise<void> {
  await expectLoaded(page)
  if (!(await page.evaluate(() => 'axe' in window))) {
    await page.evaluate(await readFile(new URL(import.meta.resolve('axe-core/axe.min.js')), 'utf8'))
  }
  if ((await barriersOf(page)).length > 0) {
    // Wait before repeating the accessibility scan: the page dims old content while it reloads, which may have happened
    // during the first scan.
    await expectLoaded(page)
    expect(await barriersOf(page)).toEqual([])
  }
}

function barriersOf(page: Page): Promise<string[]> {
  return page.evaluate(async () => {
    const { violations } = await (window as unknown as { axe: typeof axe }).axe.run({
      runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa', 'best-practice'],
      resultTypes: ['violations'], // faster: axe otherwise spends most of its time describing elements that pass
    })
    return violations.flatMap((v) => v.nodes.map((n) => `${v.id}: ${n.html}\n${n.failureSummary}`))
  })
}
