import assert from 'node:assert/strict'
import { execFile, spawn } from 'node:child_process'
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises'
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

test('the package works in a new folder, as its README says', async () => {
  const folder = await mkdtemp(join(tmpdir(), 'leat-package-'))
  try {
    const packed = await run('npm', ['pack', '--silent', '--ignore-scripts', '--pack-destination', folder], { cwd: home })
    await writeFile(join(folder, 'package.json'), '{}') // or npm would use the package.json of a parent folder
    await run('npm', ['install', '--offline', '--no-audit', '--no-fund', `./${packed.stdout.trim()}`], { cwd: folder })
    await writeFile(join(folder, 'typed.mts'), typed)
    const strict = ['--noEmit', '--strict', '--skipLibCheck', '--module', 'nodenext', '--lib', 'es2022,dom', 'typed.mts']
    await run(join(home, 'node_modules/.bin/tsc'), strict, { cwd: folder })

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
  } finally {
    await rm(folder, { recursive: true })
  }
})
