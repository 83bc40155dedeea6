import type { Schemas } from './types.js'

/** The broker refused a call, or could not be reached. */
export class LeatError extends Error {
  override readonly name = 'LeatError'
  /**
   * Machine-readable. The client adds unreachable, connection_lost, unexpected_answer, timeout, history_trimmed,
   * flow_failed and offset_mismatch to the codes of the broker.
   */
  readonly code: string
  /** A human-readable description. */
  readonly detail: string
  /** The wrong field of the request. */
  readonly field?: string
  /** The wrong item of the request, from 0. */
  readonly index?: number
  /** Whether the same call may succeed later. */
  readonly retryable: boolean
  /** Whether the broker may have done what the call asked for. */
  readonly uncertain: boolean
  /** Milliseconds to wait before the next attempt. */
  readonly retryAfter: number
  /** The HTTP status, or 0. */
  readonly status: number
  /** The broker's full error response. */
  readonly problem?: Schemas['Problem']

  constructor(code: string, detail: string, more: Partial<LeatError> = {}) {
    super(`${code}: ${detail}`, more.cause === undefined ? {} : { cause: more.cause })
    this.code = code
    this.detail = detail
    this.field = more.field
    this.index = more.index
    this.retryable = more.retryable ?? false
    this.uncertain = more.uncertain ?? false
    this.retryAfter = more.retryAfter ?? 0
    this.status = more.status ?? 0
    this.problem = more.problem
  }
}

/** Converts the broker's error response to a LeatError. */
export function refusal(problem: Schemas['Problem'], more: Partial<LeatError> = {}): LeatError {
  const { status, errors: [wrong] = [] } = problem
  return new LeatError(problem.code, problem.detail, {
    field: wrong?.field,
    index: wrong?.index,
    retryable: temporary(status),
    uncertain: problem.uncertain ?? status === 500,
    status,
    problem,
    ...more,
  })
}

/** Returns the error for an unsuccessful response. */
export function refused(response: Response, text: string): LeatError {
  const { status } = response
  const retryAfter = 1000 * (Number(response.headers.get('Retry-After')) || 0)
  if (response.headers.get('Content-Type')?.startsWith('application/problem+json')) {
    return refusal(JSON.parse(text), { retryAfter })
  }
  // The response came from a proxy, not the broker.
  return new LeatError('unexpected_answer', `${new URL(response.url).host} responded with ${status} ${response.statusText}`, {
    retryable: temporary(status),
    uncertain: status >= 500,
    retryAfter,
    status,
  })
}

function temporary(status: number): boolean {
  return [408, 429, 502, 503, 504].includes(status)
}

const neverConnected = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|EHOSTUNREACH|ENETUNREACH|UND_ERR_CONNECT_TIMEOUT)$/

/** Returns the error for a request that got no response. Node.js says why; browsers do not. */
export function noResponse(error: unknown): LeatError {
  const { cause = error, message } = error as Error
  const { code = '', message: reason } = cause as Error & { code?: string }
  const never = neverConnected.test(code)
  return new LeatError(never ? 'unreachable' : 'connection_lost', reason || code || message, {
    retryable: true,
    uncertain: !never,
    cause: error,
  })
}
