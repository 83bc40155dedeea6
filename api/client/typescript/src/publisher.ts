import { LeatError } from './error.js'
import { pauses, sleep } from './pauses.js'
import type { Transport } from './transport.js'
import type { Published, Schemas } from './types.js'

type PublishResult = Schemas['PublishResult']

const mostMessages = 1000 // in a request
const mostCharacters = 1 << 20
const retryFor = 60_000
const answerWithin = 45_000 // the broker waits for a busy stream for 30 s

/** A message that has no answer yet. */
interface Publication {
  json: string
  /** Whether it has a dedupId, so that repeating it never doubles it. */
  repeatable: boolean
  until: number
  /** Whether an earlier attempt may have stored it. */
  uncertain: boolean
  resolve: (answer: Published) => void
  reject: (error: unknown) => void
}

/**
 * Sends the messages of one channel in the order of the calls. While a request is on its way, new messages gather, and the
 * next request has them all.
 */
export class Publisher {
  private waiting: Publication[] = []

  constructor(
    private readonly client: Transport,
    private readonly channel: string,
  ) {}

  publish(json: string, repeatable: boolean): Promise<Published> {
    return new Promise((resolve, reject) => {
      this.waiting.push({ json, repeatable, until: Date.now() + retryFor, uncertain: false, resolve, reject })
    })
  }

  /** Sends until nothing waits. Then it calls idle, and takes no more messages. */
  async run(idle: () => void): Promise<void> {
    await undefined // calls of the same moment go together
    while (this.waiting.length > 0) {
      await this.deliver(this.take())
    }
    idle()
  }

  private take(): Publication[] {
    let n = 0
    for (let size = 0; n < this.waiting.length && n < mostMessages; n++) {
      size += this.waiting[n]?.json.length ?? 0
      if (n > 0 && size > mostCharacters) {
        break
      }
    }
    return this.waiting.splice(0, n)
  }

  /** Sends messages until each has an answer. */
  private async deliver(batch: Publication[]): Promise<void> {
    for (const pause = pauses(); ; ) {
      const answers = await this.post(batch)
      if (answers instanceof LeatError && batch.length > 1 && [400, 409, 413, 422].includes(answers.status)) {
        // One of the messages may be the reason.
        const half = batch.length >> 1
        await this.deliver(batch.slice(0, half))
        return this.deliver(batch.slice(half))
      }
      const failures: LeatError[] = []
      batch = batch.filter((publication, i) => {
        const failure = settle(publication, answers instanceof LeatError ? answers : answers[i])
        return failure && failures.push(failure)
      })
      const [failure] = failures
      if (!failure) {
        return
      }
      const wait = Math.max(pause(), failure.retryAfter)
      this.client.warn(`publish to ${this.channel}: ${failure.message} (trying again in ${Math.ceil(wait)} ms)`)
      await sleep(wait)
    }
  }

  private async post(batch: Publication[]): Promise<(Published | LeatError)[] | LeatError> {
    try {
      const body = `{"messages":[${batch.map(({ json }) => json)}]}`
      const input = { path: { name: this.channel }, query: { partial: true } }
      const signal = AbortSignal.timeout(answerWithin)
      const { messages } = await this.client.request<PublishResult>('post', '/v1/channels/{name}/messages', input, {
        body,
        signal,
      })
      return messages.map(({ error, ...published }) =>
        error
          ? new LeatError(error.code, error.detail, { field: error.field, retryable: error.code === 'queue_full' })
          : published,
      )
    } catch (error) {
      return error instanceof LeatError
        ? error
        : new LeatError('unexpected_answer', String(error), { uncertain: true, cause: error })
    }
  }
}

/** Gives the answer to the caller. It returns an error after which the message has to be repeated. */
function settle(publication: Publication, answer: Published | LeatError | undefined): LeatError | undefined {
  if (!(answer instanceof LeatError)) {
    publication.resolve(answer as Published)
    return
  }
  publication.uncertain ||= answer.uncertain
  const safe = publication.repeatable || !answer.uncertain
  if (answer.retryable && safe && Date.now() < publication.until) {
    return answer
  }
  publication.reject(
    answer.uncertain === publication.uncertain
      ? answer
      : new LeatError(answer.code, answer.detail, { ...answer, uncertain: publication.uncertain }),
  )
  return
}
