// Calls of the HTTP API, with the types of /openapi.json (npm run types).

import { asCutOff, CutOff, fetchPatiently } from './heartbeats'
import { parse, write } from './json'
import type { components, paths } from './openapi'

export type Schemas = components['schemas']

type Method = 'get' | 'put' | 'post' | 'patch' | 'delete'

/** The paths that have an operation with this method. */
export type PathOf<M extends Method> = { [P in keyof paths]: paths[P][M] extends { responses: unknown } ? P : never }[keyof paths]

type Json<C> = C extends { content: { 'application/json': infer J } } ? J : undefined

/** What an operation takes: the parts of the path, the query and the body. */
export type Input<P extends PathOf<M>, M extends Method> = paths[P][M] extends infer O
  ? (O extends { parameters: { path: infer X } } ? { path: X } : { path?: undefined }) &
      (O extends { parameters: { query?: infer Q } } ? { query?: Q } : { query?: undefined }) &
      (O extends { requestBody: infer B }
        ? { body: Json<B> }
        : O extends { requestBody?: infer B }
          ? { body?: Json<NonNullable<B>> }
          : unknown)
  : never

/** The response type of an operation. */
export type Output<P extends PathOf<M>, M extends Method> = paths[P][M] extends { responses: infer R }
  ? R extends { 200: infer A }
    ? Json<A>
    : R extends { 201: infer A }
      ? Json<A>
      : undefined
  : never

/** An error response from the broker, or a network failure. */
export class Refusal extends Error {
  constructor(
    readonly status: number,
    readonly code: string,
    detail: string,
    readonly problem?: Schemas['Problem'],
  ) {
    super(detail)
  }
}

/** Returns the address of an operation. */
export function address(path: string, input: { path?: object; query?: object } = {}): string {
  const parts = (input.path ?? {}) as Record<string, string | number>
  const query = new URLSearchParams()
  for (const [name, value] of Object.entries(input.query ?? {})) {
    if (value !== undefined) {
      query.set(name, String(value))
    }
  }
  const filled = path.replace(/\{(\w+)\}/g, (_, name: string) => encodeURIComponent(parts[name] ?? ''))
  return query.size > 0 ? `${filled}?${query}` : filled
}

interface Options<T> {
  signal?: AbortSignal
  headers?: Record<string, string>
  /** Gets the headers of the response. */
  head?: (headers: Headers) => void
  /** If the command takes many steps, this gets the result so far after each of them. */
  step?: (soFar: T) => void
}

/**
 * The log of the first response. Later requests name it, so that a page that stays open cannot change another
 * database that has taken over the address.
 */
export let knownLog: string | undefined

/** Calls an operation. It throws a Refusal if the broker rejects the call or does not respond. */
export async function call<M extends Method, P extends PathOf<M>>(
  method: M,
  path: P,
  input: Input<P, M>,
  options: Options<Output<P, M>> = {},
): Promise<Output<P, M>> {
  const text = await callForText(method, path, input, options)
  return (text === '' ? undefined : parse(text)) as Output<P, M>
}

/** Does the same as call, but returns the response as the broker sent it. */
export async function callForText<M extends Method, P extends PathOf<M>>(
  method: M,
  path: P,
  input: Input<P, M>,
  options: Options<Output<P, M>> = {},
): Promise<string> {
  const { body } = input as { body?: unknown }
  let response: Response
  let text: string
  try {
    response = await fetchPatiently(address(path, input as object), {
      method: method.toUpperCase(),
      signal: options.signal,
      headers: {
        'Leat-Client': 'console',
        ...(knownLog && { 'Leat-Log': knownLog }),
        ...(body === undefined ? {} : { 'Content-Type': 'application/json' }),
        ...(options.step && { Accept: 'application/x-ndjson' }),
        ...options.headers,
      },
      body: body === undefined ? undefined : write(body),
    })
    knownLog ??= response.headers.get('Leat-Log') ?? undefined
    options.head?.(response.headers)
    text = response.ok && options.step ? await lastLine(response, options.step) : await response.text().catch(asCutOff)
  } catch (error) {
    if (options.signal?.aborted) {
      throw error
    }
    throw new Refusal(0, 'unreachable', error instanceof CutOff ? error.message : 'The broker is not responding.')
  }
  const interrupted = !!options.step && text.startsWith(interruptedPrefix)
  if (response.ok && !interrupted) {
    return text
  }
  let problem: Schemas['Problem'] | undefined
  try {
    problem = JSON.parse(interrupted ? text.slice(interruptedPrefix.length) : text)
  } catch {
    // The body is not JSON, perhaps because it came from a proxy. Fall back to a generic error.
  }
  const status = problem?.status ?? response.status
  let detail = problem?.detail ?? `The broker responded with status ${response.status}.`
  if (status === 413 && !problem?.detail) {
    detail = 'The request exceeds the size limit of a proxy in front of the broker, such as client_max_body_size in nginx.'
  }
  if (status === 504 && !problem?.detail) {
    detail = 'The request takes longer than a proxy in front of the broker allows.'
  }
  // Only a login sends credentials. Other requests rely on the session's cookie, so the broker's advice about headers does not apply.
  if (status === 401 && !options.headers?.Authorization) {
    detail = 'Your session has ended. Log in again to continue.'
  }
  throw new Refusal(status, problem?.code ?? 'no_problem', detail, problem)
}

/** Begins the line with the problem that has interrupted a streamed response. */
const interruptedPrefix = 'error: '

/** Reads a streamed response with one line per step, and returns the last line. */
async function lastLine<T>(response: Response, step: (soFar: T) => void): Promise<string> {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader()
  for (let last = '', rest = ''; ;) {
    const { done, value } = (await reader?.read()) ?? { done: true }
    const lines = (rest + (value ?? '')).split('\n')
    rest = lines.pop() as string
    for (last of lines) {
      if (last.startsWith(interruptedPrefix)) {
        reader?.cancel().catch(() => {}) // the broker may have broken the connection already
        return last
      }
      step(parse(last) as T)
    }
    if (done) {
      return last
    }
  }
}
