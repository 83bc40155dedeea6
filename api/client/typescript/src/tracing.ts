// Gives each message the trace context of its caller, if the program uses OpenTelemetry.

/** A context of OpenTelemetry. */
export interface Context {
  getValue(key: symbol): unknown
  deleteValue(key: symbol): Context
}

/** What an SDK registers for all copies of the package @opentelemetry/api. Reading it here avoids a dependency. */
interface Registered {
  context?: { active(): Context; with<R>(context: Context, call: () => R): R }
  propagation?: { inject(context: Context, carrier: object, setter: { set: typeof Reflect.set }): void }
}

const api = Symbol.for('opentelemetry.js.api.1')
const span = Symbol.for('OpenTelemetry Context Key SPAN')

/** The broker ignores these when it compares a duplicate. Baggage is left out, because it may have personal data. */
const traceHeader = /^(traceparent|tracestate|b3|x-b3-.*|uber-trace-id|x-amzn-trace-id|ot-tracer-.*|x-cloud-trace-context)$/i

function registered(): Registered | undefined {
  return Reflect.get(globalThis, api)
}

export function activeContext(): Context | undefined {
  return registered()?.context?.active()
}

/** Adds the caller's trace context to the headers of a message, unless they have one. */
export function withTrace<H extends object | undefined>(headers: H): H {
  const context = activeContext()
  if (!context || Object.keys(headers ?? {}).some((name) => traceHeader.test(name))) {
    return headers
  }
  const carrier = {}
  registered()?.propagation?.inject(context, carrier, { set: Reflect.set })
  const added = Object.entries(carrier).filter(([name]) => traceHeader.test(name))
  return added.length > 0 ? { ...Object.fromEntries(added), ...headers } : headers
}

/**
 * Makes a request in the span of its callers, or in none if they differ. The broker gives a message without a trace context that of
 * its request, which must not be another caller's.
 */
export function onBehalfOf<R>(callers: { context?: Context }[], request: () => R): R {
  const [manager, first] = [registered()?.context, callers[0]?.context]
  if (!manager || !first) {
    return request()
  }
  const same = callers.every(({ context }) => context?.getValue(span) === first.getValue(span))
  return manager.with(same ? first : first.deleteValue(span), request)
}
