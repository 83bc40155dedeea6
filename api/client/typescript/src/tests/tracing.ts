import assert from 'node:assert/strict'
import { type TestContext, test } from 'node:test'
import { context, propagation, ROOT_CONTEXT, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import { CompositePropagator, W3CBaggagePropagator, W3CTraceContextPropagator } from '@opentelemetry/core'
import { UndiciInstrumentation } from '@opentelemetry/instrumentation-undici'
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from '@opentelemetry/sdk-trace'
import { quiet } from './broker.js'

/** Sets OpenTelemetry up as an application does, until the test ends. */
function instrument(t: TestContext) {
  const exporter = new InMemorySpanExporter()
  const propagators = [new W3CTraceContextPropagator(), new W3CBaggagePropagator()]
  context.setGlobalContextManager(new AsyncLocalStorageContextManager())
  propagation.setGlobalPropagator(new CompositePropagator({ propagators }))
  trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] }))
  const http = new UndiciInstrumentation()
  t.after(() => {
    for (const part of [http, trace, context, propagation]) {
      part.disable()
    }
  })
  const tracer = trace.getTracer('shop')
  const request = (work: (traceId: string) => Promise<unknown>) =>
    tracer.startActiveSpan('order', (span) => work(span.spanContext().traceId).then(() => span.spanContext().traceId))
  return { exporter, tracer, request }
}

test('a trace runs from the caller to the handler', async (t) => {
  const leat = quiet()
  await leat.declare('traced')
  const { exporter, tracer, request } = instrument(t)
  const order = () => request((id) => leat.publish('traced', id))
  const [together, alone] = [await Promise.all(Array.from({ length: 20 }, order)), await order()]
  const [shared, own] = exporter.getFinishedSpans().map((span) => span.spanContext().traceId)
  assert(shared && !together.includes(shared))
  assert.equal(own, alone)

  const [stop, handled] = [new AbortController(), [] as unknown[]]
  const bill = async () => handled.push(trace.getActiveSpan()?.spanContext().traceId) === 21 && stop.abort()
  await leat.consume(
    'traced',
    async (order) => {
      const parent = propagation.extract(ROOT_CONTEXT, order.headers)
      await tracer.startActiveSpan('bill', {}, parent, (span) => bill().finally(() => span.end()))
    },
    { signal: stop.signal },
  )
  assert.deepEqual(handled, [...together, alone])
})

test('each kind of publish stores the trace and no baggage', async (t) => {
  const [leat, name, expected, own] = [quiet(), 'traced-events', {}, { Traceparent: 'mine' }]
  await leat.declare(name, { kind: 'stream', policy: { versioned: true } })
  const { request } = instrument(t)
  const first = () => leat.publish(name, 1, { key: 'ann', dedupId: 'first' })
  await request(async () => {
    propagation.inject(context.active(), expected)
    await context.with(propagation.setBaggage(context.active(), propagation.createBaggage({ customer: { value: 'ann' } })), first)
    await leat.update(name, 'ann', () => [2])
    await leat.transact({ publish: [{ channel: name, messages: [{ routingKey: 'ann', payload: 3 }] }] })
    await leat.publish(name, 4, { key: 'ann', headers: own })
  })
  await leat.publish(name, 5, { key: 'ann' })
  await request(async () => assert((await first()).duplicate))
  const { messages } = await leat.load(name, 'ann')
  assert.deepEqual(
    messages.map(({ headers }) => headers),
    [expected, expected, expected, own, {}],
  )
})
