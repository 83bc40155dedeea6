// A broker for all tests, with a PostgreSQL of its own, and proxies that break connections.

import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { mkdtemp, rm } from 'node:fs/promises'
import { connect, createServer, type Server, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before } from 'node:test'
import { promisify } from 'node:util'
import { Client, type ClientOptions } from '../index.js'

export const root = join(import.meta.dirname, '../../../../..')
const program = join(root, 'bin/leat')

export class Broker {
  private process?: ChildProcess
  private data = ''
  port = 0

  get url(): string {
    return `http://127.0.0.1:${this.port}`
  }

  async start(): Promise<void> {
    this.data = await mkdtemp(join(tmpdir(), 'leat-client-'))
    this.port = await freePort()
    await this.restart()
  }

  /** Starts the broker again, after kill. */
  async restart(): Promise<void> {
    const log: string[] = []
    this.process = spawn(program, [
      'serve',
      '--data',
      this.data,
      '--listen',
      `127.0.0.1:${this.port}`,
      '--allow-origin',
      'http://localhost:*',
    ])
    this.process.stderr?.on('data', (line) => log.push(String(line)))
    await until(async () => {
      if (this.process?.exitCode !== null) {
        throw new Error(`the broker did not start:\n${log.join('')}`)
      }
      return (await fetch(`${this.url}/readyz`).catch(() => undefined))?.ok
    })
  }

  async kill(signal: 'SIGKILL' | 'SIGTERM'): Promise<void> {
    const ended = new Promise((resolve) => this.process?.once('exit', resolve))
    this.process?.kill(signal)
    await ended
  }

  async stop(): Promise<void> {
    await this.kill('SIGTERM')
    await rm(this.data, { recursive: true, force: true })
  }

  /** Runs the command leat, and returns what it prints. */
  async leat(...args: string[]): Promise<string> {
    const { stdout } = await promisify(execFile)(program, args, { env: { ...process.env, LEAT_URL: this.url } })
    return stdout.trim()
  }
}

export const broker = new Broker()
before(() => broker.start())
after(() => broker.stop())

/** Returns a port that stays free while a broker restarts: it is below those that the system hands to any program. */
export async function freePort(): Promise<number> {
  for (;;) {
    const port = 16_000 + Math.floor(Math.random() * 4000)
    const free = await new Promise((resolve) => {
      const server = createServer().once('error', () => resolve(false))
      server.listen(port, '127.0.0.1', () => server.close(() => resolve(true)))
    })
    if (free) {
      return port
    }
  }
}

export function listen(server: Server): Promise<number> {
  return new Promise((resolve) => {
    server.listen(0, '127.0.0.1', () => resolve((server.address() as { port: number }).port))
  })
}

/** A client that logs no warnings. */
export function quiet(url = broker.url, options: ClientOptions = {}): Client {
  return new Client(url, { warn: () => {}, ...options })
}

/** Waits until a condition holds, on a busy machine too. */
export async function until(condition: () => unknown): Promise<void> {
  const end = Date.now() + 60_000
  while (!(await condition())) {
    if (Date.now() > end) {
      throw new Error(`waited in vain for ${condition}`)
    }
    await new Promise((resolve) => setTimeout(resolve, 5))
  }
}

/** Passes connections on to the broker, and cuts them. */
export class Cutter {
  private readonly sockets = new Set<Socket>()
  private readonly server = createServer((near) => this.pass(near))
  private port = 0
  /** Returns how many bytes may pass in one direction of a new connection. */
  bytes: () => number = () => Number.POSITIVE_INFINITY

  async start(): Promise<this> {
    this.port = await listen(this.server)
    return this
  }

  get url(): string {
    return `http://127.0.0.1:${this.port}`
  }

  cut(): void {
    for (const socket of this.sockets) {
      socket.destroy()
    }
  }

  stop(): void {
    this.cut()
    this.server.close()
  }

  private pass(near: Socket): void {
    const far = connect(broker.port, '127.0.0.1')
    const both = [near, far]
    const end = () => {
      for (const socket of both) {
        socket.destroy()
        this.sockets.delete(socket)
      }
    }
    for (const [from, to] of [
      [near, far],
      [far, near],
    ] as const) {
      this.sockets.add(from)
      let left = this.bytes()
      from.on('error', end).on('close', end)
      from.on('data', (data: Buffer) => {
        const part = data.subarray(0, left)
        left -= part.length
        to.write(part, left === 0 ? end : undefined)
      })
    }
  }
}
