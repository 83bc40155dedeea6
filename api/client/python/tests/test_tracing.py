"""Traces, with OpenTelemetry's SDK."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
from conftest import Broker
from opentelemetry import baggage, context, propagate, trace
from opentelemetry.sdk.trace import TracerProvider

import leat

tracer = TracerProvider().get_tracer("shop")


def trace_id() -> str:
    return trace.format_trace_id(trace.get_current_span().get_span_context().trace_id)


def test_a_trace_runs_from_the_caller_to_the_handler(broker: Broker, name: str) -> None:
    in_own_trace, requests = [], []

    def token() -> str:
        """Runs in the context of each request, which is what an instrumentation of HTTP sends."""
        requests.append(trace_id())
        return "any"

    async def order(client: leat.AsyncClient) -> str:
        with tracer.start_as_current_span("order"):
            await client.publish(name, trace_id())
            return trace_id()

    async def orders() -> None:
        async with leat.AsyncClient(broker.url, token=token) as client:
            await asyncio.gather(*(order(client) for _ in range(20)))
            alone = await order(client)
            assert requests == ["0" * 32, alone]

    def order_in_thread(_: int) -> None:
        with tracer.start_as_current_span("order"):
            client.publish(name, trace_id())

    def bill(order: leat.Message) -> None:
        with tracer.start_as_current_span("bill", propagate.extract(order.headers)):
            in_own_trace.append(trace_id() == order.payload)
        if len(in_own_trace) == 41:
            raise leat.Stop

    with leat.Client(broker.url) as client, ThreadPoolExecutor(20) as threads:
        client.declare(name)
        asyncio.run(orders())
        list(threads.map(order_in_thread, range(20)))
        client.consume(name, bill)
    assert in_own_trace == [True] * 41


def test_each_kind_of_publish_stores_the_trace_and_no_baggage(broker: Broker, name: str) -> None:
    own: dict[str, Any] = {"Traceparent": "mine"}
    with leat.Client(broker.url) as client:
        client.declare(name, kind="stream", policy={"versioned": True})
        with tracer.start_as_current_span("order"):
            expected: dict[str, str] = {}
            propagate.inject(expected)
            attached = context.attach(baggage.set_baggage("customer", "ann"))
            client.publish(name, 1, key="ann", dedup_id="first")
            context.detach(attached)
            client.update(name, "ann", lambda _: [2])
            client.transact({"publish": [{"channel": name, "messages": [{"routingKey": "ann", "payload": 3}]}]})
            with psycopg.connect(client.call("GET", "/v1/status")["databaseUrl"]) as database:
                client.publish_tx(database, name, 4, key="ann")
            client.update(name, "ann", lambda _: [leat.EventData(5, own)])
        client.publish(name, 6, key="ann")
        with tracer.start_as_current_span("retry"):
            assert client.publish(name, 1, key="ann", dedup_id="first")["duplicate"]
        assert [event.headers for event in client.load(name, "ann").messages] == [*[expected] * 4, own, {}]
