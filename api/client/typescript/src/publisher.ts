import { LeatError } from './error.js'
import { pauses, sleep } from './pauses.js'
import type { TimeLimit } from './time_limit.js'
import { activeContext, type Context, onBehalfOf } from './tracing.js'
import type { Transport } from './transport.js'
import type { Published, Schemas } from './types.js'
import { unlessStalled } from './upload.js'

type PublishResult = Schemas['PublishResult']

const maxMessages = 1000 // maximum messages per request
const maxCharacters = 1 << 20
export const retryFor = 60_000
const maxPause = 1000 // maximum backoff of a routing key, in ms

/** crypto.randomUUID is missing on pages without TLS. */
export function randomId(): string {
  return Array.from(crypto.getRandomValues(new Uint32Array(4)), (n) => n.toString(36)).join('')
}

/** Marks a dedupId that serves only the retries of one call, so that the broker forgets it after the dedupWindow. */
export const generatedPrefix = 'leat:'

/** Error codes that may affect only some routing keys. */
const blocking = ['queue_full', 'busy']
const temporary = [...blocking, 'views_rebuilding', 'database_unavailable', 'shutting_down', 'overloaded', 'disk_low']

/** A message as the HTTP API takes it. */
export interface Prepared {
  json: string | Promise<string>
  key: string
  dedupId: string
}

/** A message whose publish is not confirmed yet. */
interface Publication {
  /** A promise while a Blob is being read. It has its place in the order already. */
  json: string | Promise<string>
  key: string
  /** Whether it has a dedupId, which makes retries idempotent. */
  repeatable: boolean
  until: number
  /** Whether an earlier attempt may have stored it. */
  uncertain: boolean
  /** Whether it made its routing key back off. */
  paused?: boolean
  /** Withdraws it before the next attempt, and learns whether it may be stored. */
  limit: TimeLimit
  /** The caller's, of OpenTelemetry. */
  context?: Context
  resolve: (response: Published) => void
  reject: (error: unknown) => void
}

/**
 * Sends the messages of one channel, those of each routing key in the order of the calls. While a request is on its way, new
 * messages gather, and the next request has them all. A key that meets a full queue or an open transaction pauses, and the
 * others go on.
 */
export class Publisher {
  private waiting: Publication[] = []
  private readonly paused = new Set<string>()
  /** The messages of paused keys, in order. */
  private postponed: Publication[] = []
  private backoff = pauses()
  /** Whether the pause is over. */
  private due = false
  private wake = () => {}
  /** The batch that is being sent, if all its callers can give up, and the means to interrupt that. */
  private delivery?: { batch: Publication[]; dropped: AbortController }

  constructor(
    private readonly client: Transport,
    private readonly channel: string,
  ) {}

  publish(message: Pick<Publication, 'json' | 'key' | 'repeatable' | 'limit'>): Promise<Published> {
    message.limit.signal?.addEventListener('abort', () => this.dropAbandonedBatch())
    return new Promise((resolve, reject) => {
      Promise.resolve(message.json).catch(reject)
      this.waiting.push({ ...message, until: Date.now() + retryFor, uncertain: false, context: activeContext(), resolve, reject })
      this.wake()
    })
  }

  /** Sends until nothing waits. Then it calls idle, and takes no more messages. */
  async run(idle: () => void): Promise<void> {
    await undefined // batch the calls of the same tick
    while (this.waiting.length + this.postponed.length > 0) {
      if (this.due) {
        // Requeue postponed messages only between batches, or the rest of a batch could overtake them.
        this.waiting = this.postponed.concat(this.waiting)
        this.postponed = []
        this.paused.clear()
        this.due = false
      }
      if (this.waiting.length > 0) {
        await this.deliver(await this.take())
      } else {
        await new Promise<void>((resolve) => {
          this.wake = resolve
        })
      }
    }
    idle()
  }

  /** Ends a request or backoff for which nobody waits. It would hold up later messages, and keep the process alive. */
  private dropAbandonedBatch(): void {
    if (this.delivery?.batch.every(isAbandoned)) {
      this.delivery.dropped.abort()
    }
  }

  /** Marks a batch as in flight, and returns the signal with which it can be dropped. */
  private beginAttempt(batch: Publication[]): AbortSignal | undefined {
    for (const { limit } of batch) {
      limit.mayBeStored = true
    }
    this.delivery = batch.every(({ limit }) => limit.signal) ? { batch, dropped: new AbortController() } : undefined
    return this.delivery?.dropped.signal
  }

  private async take(): Promise<Publication[]> {
    const batch: Publication[] = []
    let size = 0
    let taken = 0
    for (const next of this.waiting) {
      if (typeof next.json !== 'string') {
        next.json = await next.json.catch(() => '') // the caller already got the error
      }
      size += this.paused.has(next.key) ? 0 : next.json.length
      if (batch.length === maxMessages || (batch.length > 0 && size > maxCharacters)) {
        break
      }
      taken++
      if (next.json) {
        ;(this.paused.has(next.key) ? this.postponed : batch).push(next)
      }
    }
    this.waiting.splice(0, taken)
    return batch
  }

  /** Sends messages until each has a result or is postponed. */
  private async deliver(all: Publication[]): Promise<void> {
    this.postponed.push(...all.filter(({ key }) => this.paused.has(key)))
    let batch = all.filter(({ key }) => !this.paused.has(key))
    for (const pause = pauses(); ;) {
      batch = batch.filter((publication) => !isAbandoned(publication))
      if (batch.length === 0) {
        return
      }
      const dropped = this.beginAttempt(batch)
      const responses = await onBehalfOf(batch, () => this.post(batch, dropped))
      if (!(responses instanceof LeatError) || blocking.includes(responses.code)) {
        return this.respond(batch, responses)
      }
      if (batch.length > 1 && [400, 409, 413, 422].includes(responses.status)) {
        for (const publication of batch) {
          endAttempt(publication, responses)
        }
        // A single message may have caused the rejection, so split the batch.
        const half = batch.length >> 1
        await this.deliver(batch.slice(0, half))
        return this.deliver(batch.slice(half))
      }
      batch = batch.filter((publication) => settle(publication, responses))
      if (batch.length > 0) {
        await sleep(this.warn(responses, Math.max(pause(), responses.retryAfter)), dropped)
      }
    }
  }

  private respond(batch: Publication[], responses: (Published | LeatError)[] | LeatError): void {
    for (const [i, publication] of batch.entries()) {
      const failure = settle(publication, responses instanceof LeatError ? responses : responses[i])
      if (failure) {
        this.postpone(publication, failure)
      } else if (publication.paused) {
        this.backoff = pauses()
      }
    }
  }

  private postpone(publication: Publication, error: LeatError): void {
    if (this.paused.size === 0) {
      void sleep(this.warn(error, Math.min(this.backoff(), maxPause))).then(() => {
        this.due = true
        this.wake()
      })
    }
    publication.paused = true
    this.paused.add(publication.key)
    this.postponed.push(publication)
  }

  private warn(error: LeatError, wait: number): number {
    this.client.warn(`publish to ${this.channel}: ${error.message} (trying again in ${Math.ceil(wait)} ms)`)
    return wait
  }

  private async post(batch: Publication[], signal?: AbortSignal): Promise<(Published | LeatError)[] | LeatError> {
    try {
      const body = `{"messages":[${batch.map(({ json }) => json)}]}`
      const input = { path: { name: this.channel }, query: { partial: true } }
      const headers = { Prefer: 'wait=0' }
      const { messages } = await unlessStalled(
        body,
        (upload) => this.client.send<PublishResult>('post', '/v1/channels/{name}/messages', input, { ...upload, headers }),
        signal,
      )
      return messages.map(({ error, ...published }) =>
        error
          ? new LeatError(error.code, error.detail, { field: error.field, retryable: temporary.includes(error.code) })
          : published,
      )
    } catch (error) {
      return error instanceof LeatError
        ? error
        : new LeatError('unexpected_answer', String(error), { uncertain: true, cause: error })
    }
  }
}

/** Whether the caller has given up, and has its error already. */
function isAbandoned({ limit }: Publication): boolean {
  return limit.signal?.aborted ?? false
}

/** Records that an attempt has failed. */
function endAttempt(publication: Publication, error: LeatError): void {
  publication.uncertain ||= error.uncertain
  publication.limit.mayBeStored = publication.uncertain
  publication.limit.lastError = error
}

/** Passes the result to the caller, or returns the error if the message has to be retried. */
function settle(publication: Publication, response: Published | LeatError | undefined): LeatError | undefined {
  if (!(response instanceof LeatError)) {
    publication.resolve(response as Published)
    return
  }
  endAttempt(publication, response)
  const safe = publication.repeatable || !response.uncertain
  if (response.retryable && safe && Date.now() < publication.until) {
    return response
  }
  publication.reject(
    response.uncertain === publication.uncertain
      ? response
      : new LeatError(response.code, response.detail, { ...response, uncertain: publication.uncertain }),
  )
  return
}
