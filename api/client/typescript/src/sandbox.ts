// Finds or starts leat sandbox, which provides the brokers of tests.

import { spawn } from 'node:child_process'
import { request } from 'node:http'
import type { Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { resolve as absolute, basename } from 'node:path'
import { shared } from './copies.js'

const advice =
  'Install leat (docs/operations/install.md in its repository) into the PATH, set LEAT_PROGRAM to its path, ' +
  'or set LEAT_SANDBOX_URL to the URL that a running leat sandbox has printed.'

/** The URLs of a test's broker. */
export interface Loan {
  url: string
  databaseUrl: string
  applicationUrlFile: string
  controlUrl: string
  /** Deletes the broker. */
  end(): void
}

const started = shared(spawn, 'sandboxes', () => new Map<string, Promise<string>>())

/** Returns the URL of the sandbox. One that this process starts stops when the process ends and thereby closes its stdin. */
async function sandbox(): Promise<string> {
  const { LEAT_SANDBOX_URL: given, LEAT_PROGRAM: name } = process.env
  if (given) {
    return given.replace(/\/$/, '')
  }
  const program = name && name !== basename(name) ? absolute(name) : name || 'leat'
  const url = started.get(program) ?? start(program)
  started.set(program, url)
  return url
}

function start(program: string): Promise<string> {
  return new Promise((resolve, reject) => {
    const child = spawn(program, ['sandbox', '--attached'], { cwd: tmpdir() })
    let log = ''
    child.stderr.on('data', (text) => {
      log += text
    })
    child.on('error', (error) => reject(new Error(`${error.message}. ${advice}`)))
    child.on('close', () => reject(new Error(`${program} sandbox did not start: ${log}`)))
    child.stdout.once('data', (line) => {
      for (const handle of [child, ...child.stdio]) {
        ;(handle as Socket).unref()
      }
      resolve(String(line).trim())
    })
  })
}

/** Gets a broker, which lasts as long as its response. fetch would end that after five minutes, and keep the process alive. */
export async function borrow(configuration?: Uint8Array): Promise<Loan> {
  const url = await sandbox()
  return new Promise((resolve, reject) => {
    const call = request(`${url}/brokers`, { method: 'POST', agent: false }, (response) => {
      let text = ''
      response.setEncoding('utf8').on('data', (part) => {
        text += part
        if (response.statusCode === 201 && text.endsWith('\n')) {
          response.socket.unref()
          resolve({ ...JSON.parse(text), end: () => call.destroy() })
        }
      })
      response.on('error', reject).on('end', () => {
        const foreign = `${url} is not a leat sandbox, and tests never use an ordinary broker. ${advice}`
        reject(new Error(text.includes('"code":"test_failed"') ? JSON.parse(text).detail : foreign))
      })
    })
    call.on('error', (error) => reject(new Error(`The sandbox at ${url} cannot be reached: ${error.message}`)))
    call.end(configuration)
  })
}
