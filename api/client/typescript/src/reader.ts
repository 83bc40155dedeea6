import { LeatError, outlasts, refusal } from './error.js'
import { parseMessages } from './json.js'
import { abortable, pauses, sleep } from './pauses.js'
import { type Address, stamped, type Transport, withoutToken } from './transport.js'
import type { Schemas } from './types.js'

const handshakeWithin = 10_000
const tokenWithin = 5_000 // how long a token function that lacks its secret is retried, before the first connection
const silence = 45_000 // read timeout in ms; the broker sends a heartbeat every 15 s
const closeTimeout = 5_000
export const retryDelayMs = 250 // before a failed settlement or commit is retried

type ErrorFrame = Schemas['ErrorFrame']

/**
 * Reads messages over a WebSocket, reconnecting as needed, and reports to the broker what was handled. While a
 * report awaits its response, later reports are batched.
 */
export abstract class Reader<First extends { type: string }, Frame extends { type: string }> {
  /** Whether a report awaits its response. */
  private asked = false
  private ending = false
  /** Whether there has been a connection, which proves the URL right. */
  private established = false
  /** Whether a refused token is asked for again. It is once after each connection, because it may have been rotated. */
  private reauthenticate = false
  private readonly closed = new AbortController()
  /** The ID of the log at the latest connection. */
  protected log?: string
  private send?: (frame: object) => void

  constructor(
    protected readonly client: Transport,
    private readonly path: string,
    protected readonly name: string,
    private readonly first: First['type'],
  ) {}

  /** Returns the parameters of the next connection. */
  protected abstract query(): Address['query']
  /** Handles the first frame of a connection. */
  protected abstract begin(frame: First): void
  /** Handles any other frame. */
  protected abstract hear(frame: Frame | ErrorFrame): void
  /** Handles the loss of a connection. */
  protected abstract lose(error: LeatError): void
  /** Returns the next frame that reports what was handled, and whether later ones wait for its response. */
  protected abstract report(): { frame: object; responded: boolean } | undefined

  /** Returns whether reports that did not hold up the others still await their responses. */
  protected unconfirmed(): boolean {
    return false
  }

  /** Handles a connection to another log than before, in which earlier receipts mean something else. */
  protected changeLog(): void {}

  /** Returns a promise if the next connection has to wait for it. */
  protected ready(): Promise<void> | undefined {
    return
  }

  /** Keeps a connection open until end. It throws an error after which connecting again would not help. */
  protected async connect(): Promise<void> {
    const { signal } = this.closed
    let pause = pauses()
    let tokenBy = Number.POSITIVE_INFINITY
    for (let wait = 0; !signal.aborted; await sleep(wait, signal)) {
      const since = Date.now()
      const error = await this.session(signal).catch((error) => this.judged(error))
      if (this.send && Date.now() - since > wait) {
        pause = pauses() // the connection was stable, so reset the backoff
      }
      this.send = undefined
      this.asked = false
      if (signal.aborted) {
        return
      }
      if (error instanceof LeatError && error.code === 'consumer_disconnected') {
        // A hung handler may keep the error from reaching the caller.
        this.client.warn(`${this.name}: disconnected by an operator; stopping once the running handlers have returned`)
      }
      if (!(error instanceof LeatError && (error.retryable || this.rotated(error)))) {
        this.closed.abort()
        throw error
      }
      const lacksToken = !this.established && withoutToken.has(error)
      tokenBy = lacksToken ? Math.min(tokenBy, Date.now() + tokenWithin) : Number.POSITIVE_INFINITY
      if (tokenBy <= Date.now()) {
        this.closed.abort()
        throw error.cause ?? error
      }
      this.lose(error)
      if (this.ending) {
        return
      }
      wait = Math.min(Math.max(pause(), error.retryAfter), tokenBy - Date.now())
      this.client.warn(`${this.name}: ${error.message} (connecting again in ${Math.ceil(wait)} ms)`)
      await abortable(Promise.resolve(this.ready()), signal).catch(() => {})
    }
  }

  /** Makes the error of an HTTP request retryable if it does not end a reader. For a WebSocket, the close code decides. */
  private judged(error: unknown): unknown {
    return error instanceof LeatError ? Object.assign(error, { retryable: outlasts(error, this.established) }) : error
  }

  /** Whether the broker has refused a token that may have a successor. */
  private rotated({ code }: LeatError): boolean {
    const again = this.reauthenticate && code === 'unauthenticated'
    this.reauthenticate = false
    return again
  }

  /** Sends pending reports, unless an earlier one awaits its response. */
  protected tell(): void {
    while (this.send && !this.asked) {
      const next = this.report()
      if (!next) {
        break
      }
      this.asked = next.responded
      this.send(next.frame)
    }
    if (this.ending && !this.asked && !(this.send && this.unconfirmed())) {
      this.closed.abort()
    }
  }

  /** Handles the response to a report. After a temporary error, the report is retried. */
  protected responded(refused?: LeatError): void {
    const { send } = this
    const done = () => {
      if (this.send === send) {
        this.asked = false
        this.tell()
      }
    }
    refused ? setTimeout(done, retryDelayMs) : done()
  }

  protected write(frame: object): void {
    this.send?.(frame)
  }

  /** Closes the connection after the last reports. */
  protected end(): void {
    this.ending = true
    void sleep(closeTimeout, this.closed.signal).then(() => this.closed.abort())
    this.tell()
  }

  /** Serves a connection until it ends, and returns why. It throws the error of an HTTP request. */
  private async session(signal: AbortSignal): Promise<unknown> {
    const socket = await this.client.socket(this.path, { path: { name: this.name }, query: this.query() }, soon(signal))
    let timer: ReturnType<typeof setInterval> | undefined
    let stop = () => {}
    try {
      return await new Promise((resolve) => {
        let heard = Date.now()
        timer = setInterval(() => {
          if (Date.now() - heard > (this.send ? silence : handshakeWithin)) {
            resolve(ended(1006, 'The broker is silent.'))
          }
        }, 1000)
        stop = () => resolve(undefined)
        signal.addEventListener('abort', stop)
        socket.onerror = () => resolve(this.send ? ended(1006) : this.unopened(signal))
        socket.onclose = ({ code }) => resolve(ended(code))
        socket.onmessage = ({ data }) => {
          heard = Date.now()
          try {
            this.take(parseMessages(data, this.client.options.bigints), socket)
          } catch (error) {
            resolve(error)
          }
        }
      })
    } finally {
      clearInterval(timer)
      signal.removeEventListener('abort', stop)
      socket.onerror = socket.onclose = socket.onmessage = null
      socket.close()
    }
  }

  /** Takes a frame. It throws the reason for which the broker closes the connection next. */
  private take(frame: First | Frame | ErrorFrame, socket: WebSocket): void {
    if (frame.type === 'error' && 'close' in frame) {
      throw refusal(frame.problem, { retryable: reconnect(frame.close as number) })
    }
    if (this.send) {
      this.hear(stamped(frame, this.log, true) as Frame | ErrorFrame)
    } else if (frame.type === this.first) {
      const { log } = frame as { log?: string }
      if (this.log && log !== this.log) {
        this.changeLog()
      }
      this.log = log
      this.established = this.reauthenticate = true
      this.send = (report) => socket.send(JSON.stringify(report))
      this.begin(frame as First)
      this.tell()
    }
  }

  /** Finds out why a WebSocket failed to open, which the WebSocket API does not reveal. */
  private async unopened(signal: AbortSignal): Promise<LeatError> {
    await this.client.probe(soon(signal))
    return ended(1006, 'The broker responds, but no WebSocket opens.')
  }
}

function soon(signal: AbortSignal): AbortSignal {
  return AbortSignal.any([signal, AbortSignal.timeout(handshakeWithin)])
}

/** Close codes from 4500 on are permanent. */
function reconnect(code: number): boolean {
  return code < 4500
}

function ended(code: number, detail = `The connection ended with the code ${code}.`): LeatError {
  return new LeatError('connection_lost', detail, { retryable: reconnect(code) })
}
