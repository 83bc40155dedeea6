import assert from 'node:assert/strict'
import { execFile, spawn } from 'node:child_process'
import { mkdtempDisposable, readFile, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { promisify } from 'node:util'
import { broker, until } from './broker.js'

const home = join(import.meta.dirname, '../..')
const run = promisify(execFile)

// A TypeScript program that is compiled without the types of Node.js.
const typed = `import { Client, type Delivery, LeatError } from 'leat-client'
const leat = new Client('http://127.0.0.1:8080')
const total = ({ payload }: Delivery<{ price: number }>): number => payload.price
export const consumed: Promise<void> = leat.consume('orders', total)
export const codes: Promise<string[]> = leat.call('get', '/v1/circuits', {}).then(({ circuits }) => circuits.map((c) => c.state))
// @ts-expect-error: there is no such operation
leat.call('post', '/v1/circuits', {}).catch((error: LeatError) => error.code)
`

// A CommonJS program, which passes its client to an ES module.
const required = `import { Client } from 'leat-client'
import { message } from 'leat-client/testing'
export const leat = new Client('http://127.0.0.1:8080')
export const price: number = message({ price: 1 }).payload.price
`
const mixed = `import type { Client } from 'leat-client'
import { leat } from './required.js'
export const same: Client = leat
`

// The handler's module has another copy of the package than the consumer, as in a program that loads it both ways.
const jestTest = (url: string) => `const { Client, LeatError } = require('leat-client')
const { message } = require('leat-client/testing')
jest.resetModules()
const other = require('leat-client')

test('two copies work together, under fake timers', async () => {
  expect(other.LeatError).not.toBe(LeatError)
  expect(message(1).payload).toBe(1)
  const [leat, second] = [new Client('${url}'), new other.Client('${url}')]
  await leat.declare('jest')
  await leat.declare('jest.out', { kind: 'stream', policy: { versioned: true } })
  const { messageId } = await leat.publish('jest', 1)
  const stop = new AbortController()
  await leat.consume('jest', async () => {
    await second.publish('jest.out', 'effect', { key: 'ann' })
    stop.abort()
    throw new other.Nack('no', { action: 'deadLetter' })
  }, { signal: stop.signal })
  expect(await leat.deadLetters('jest')).toHaveLength(1)
  await leat.append('jest.out', 'ann', [new other.EventData('event')], { expectedVersion: 1 })
  const { messages } = await leat.load('jest.out', 'ann')
  expect(messages.map((m) => [m.payload, m.causedBy])).toEqual([['effect', [messageId]], ['event', undefined]])
  await expect(second.load('nowhere', 'ann')).rejects.toBeInstanceOf(LeatError)
  expect(new other.Nack('no') instanceof class extends other.Nack {}).toBe(false)

  // More than a window, so that the subscription needs its acks.
  await Promise.all(Array.from({ length: 1100 }, () => leat.publish('jest.out', 1)))
  for await (const { offset } of leat.subscribe('jest.out', { point: 'jest', from: 'earliest' })) {
    if (offset === 1101) break
  }
}, 60_000)
`

test('the package works in a new folder, as its README says', async () => {
  await using temporary = await mkdtempDisposable(join(tmpdir(), 'leat-package-'))
  const folder = temporary.path
  const packed = await run('npm', ['pack', '--silent', '--ignore-scripts', '--pack-destination', folder], { cwd: home })
  await writeFile(join(folder, 'package.json'), '{}') // or npm would use the package.json of a parent folder
  await run('npm', ['install', '--offline', '--no-audit', '--no-fund', `./${packed.stdout.trim()}`], { cwd: folder })
  const files = { 'typed.mts': typed, 'required.ts': required, 'mixed.mts': mixed, 'copies.test.js': jestTest(broker.url) }
  await Promise.all(Object.entries(files).map(([name, text]) => writeFile(join(folder, name), text)))
  const tool = (name: string, ...flags: string[]) => run(join(home, 'node_modules/.bin', name), flags, { cwd: folder })
  await Promise.all([
    tool('tsc', '--noEmit', '--strict', '--skipLibCheck', '--module', 'node16', '--lib', 'es2022,dom', 'typed.mts', 'mixed.mts'),
    tool('tsc', '--strict', '--skipDefaultLibCheck', '--module', 'commonjs', 'required.ts'),
    // TypeScript 5 resolves CommonJS in this way by default, which ignores the package's exports.
    tool(
      '../typescript/bin/tsc', // version 6; version 7 has no such mode
      ...'--noEmit --skipLibCheck --module commonjs --moduleResolution node10 --ignoreDeprecations 6.0 required.ts'.split(' '),
    ),
    tool('jest', '--no-cache', '--config', '{"fakeTimers":{"enableGlobally":true}}'),
  ])
  await run(process.execPath, ['required.js'], { cwd: folder })

  const [, program = ''] = /```js\n(.*?)```/s.exec(await readFile(join(home, 'README.md'), 'utf8')) ?? []
  await writeFile(join(folder, 'first.mjs'), program.replaceAll('http://127.0.0.1:8080', broker.url))
  const first = spawn(process.execPath, ['first.mjs'], { cwd: folder, stdio: ['ignore', 'pipe', 'inherit'] })
  const exit = new Promise((resolve) => first.once('exit', resolve))
  let out = ''
  first.stdout.on('data', (data) => {
    out += data
  })
  await until(() => out.includes('4711') || first.exitCode !== null)
  first.kill('SIGINT')
  assert.equal(await exit, 0)
  assert.match(out, /4711/)
})
