import { shareClass } from './copies.js'
import type { Schemas } from './types.js'

/** The broker refused a call, or could not be reached. */
export class LeatError extends Error {
  override readonly name = 'LeatError'
  /**
   * Machine-readable. The client adds unreachable, connection_lost, unexpected_answer, timeout, aborted, history_trimmed,
   * flow_failed, not_processed and offset_mismatch to the codes of the broker.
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
  /** With not_processed: the result of the wait, whose outcome is parked or skipped. */
  readonly point?: Schemas['Point']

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
    this.point = more.point
  }

  static {
    shareClass(LeatError, 'LeatError')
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

/** Returns the error for a response that is unsuccessful, or that is not the broker's. */
export function refused(response: Response, text: string, requested: string): LeatError {
  const { status, statusText, headers } = response
  const retryAfter = 1000 * (Number(headers.get('Retry-After')) || 0)
  const problem = headers.get('Content-Type')?.startsWith('application/problem+json') && problemOf(text)
  if (problem) {
    return refusal(problem, { retryAfter })
  }
  // The response came from a proxy, not the broker.
  const url = response.url || requested
  const more = explanation(response, url)
  return new LeatError('unexpected_answer', `${new URL(url).host} responded with ${`${status} ${statusText}`.trim()}${more}`, {
    retryable: temporary(status) || status >= 500,
    uncertain: response.ok || status >= 500,
    retryAfter,
    status,
  })
}

/** Returns what to add to the status of a proxy's response. */
function explanation(response: Response, url: string): string {
  if (response.status === 400 && new URL(url).protocol === 'http:') {
    return ': if the server expects TLS, begin its URL with https://'
  }
  if (response.status === 413) {
    const advice = 'raise that limit (client_max_body_size in nginx), or send less at once'
    return `: the request exceeds the size limit of a proxy in front of the broker; ${advice}`
  }
  if (response.status === 504) {
    return ': the request takes longer than a proxy in front of the broker allows; raise that timeout'
  }
  const target = targetOf(response, url)
  return target ? `: the new address is ${target}` : response.ok ? ', but not as a broker does' : ''
}

/** Returns a problem document if it is Leat's. Some proxies send their own. */
function problemOf(text: string): Schemas['Problem'] | undefined {
  try {
    const problem = JSON.parse(text)
    return (problem.type === undefined ? problem.code : problem.type.startsWith('urn:leat:problem:')) ? problem : undefined
  } catch {
    return undefined
  }
}

/** Returns the absolute address to which a response redirects. */
export function targetOf({ status, headers }: Response, url: string): string | undefined {
  const location = status >= 300 && status < 400 && headers.get('Location')
  const target = location && URL.canParse(location, url) ? new URL(location, url).href : ''
  return target.startsWith('http') ? target : undefined
}

/**
 * Whether a consumer or subscription goes on after this error of one of its HTTP requests.
 *
 * @param established whether it was connected before. Then the URL is right, and only the broker's own refusal is permanent.
 * Until then, a proxy's refusal is too. A page or a redirect is none: it may be a notice of maintenance.
 */
export function outlasts({ retryable, status, code }: LeatError, established: boolean): boolean {
  return retryable || status >= 500 || (code === 'unexpected_answer' && (established || status < 400))
}

function temporary(status: number): boolean {
  return [408, 429, 502, 503, 504].includes(status)
}

const neverConnected = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|EHOSTUNREACH|ENETUNREACH|UND_ERR_CONNECT_TIMEOUT)$/

/** Returns why fetch has failed, such as ECONNRESET. Node.js says why; browsers do not. */
export function reasonCode(error: unknown): string {
  const { cause = error } = Object(error)
  return String(cause?.code ?? '')
}

/** Matches the reasonCode of a connection that the other side has closed. */
export const endedByPeer = /^(ECONNRESET|EPIPE|UND_ERR_SOCKET)$/

/** Returns the error for a request that got no response, or only its beginning. */
export function noResponse(error: unknown, begun: boolean): LeatError {
  const { cause = error, message } = error as Error
  const { message: reason } = cause as Error
  const code = reasonCode(error)
  const never = neverConnected.test(code)
  let detail = reason || code || message
  // A browser gives no code. It reports a network failure as a TypeError, unlike a timeout.
  if (endedByPeer.test(code) || (begun && error instanceof TypeError && code !== 'UND_ERR_BODY_TIMEOUT')) {
    detail = `the response was cut off (${detail}): the broker may have stopped, or a proxy may limit the time of a whole response`
  }
  return new LeatError(never ? 'unreachable' : 'connection_lost', detail, {
    retryable: true,
    uncertain: !never,
    cause: error,
  })
}
