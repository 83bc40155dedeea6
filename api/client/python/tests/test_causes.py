from __future__ import annotations

import asyncio

import pytest
from conftest import Broker

import leat


def test_a_task_that_outlives_its_handler_has_no_cause(broker: Broker, name: str) -> None:
    async def main() -> None:
        async with leat.AsyncClient(broker.url) as client:
            await client.declare(name)
            order = (await client.publish(name, "order"))["messageId"]
            returned, tasks = asyncio.Event(), []

            async def later() -> None:
                await returned.wait()
                await client.publish(name, "unrelated")

            def in_thread() -> None:
                with leat.Client(broker.url) as other:
                    other.publish(name, "invoice")

            async def handle(_: leat.Message) -> None:
                tasks.append(asyncio.create_task(later()))
                await asyncio.to_thread(in_thread)
                raise leat.Stop

            await client.consume(name, handle)
            returned.set()
            await asyncio.gather(*tasks)
            page = await client.call("GET", "/v1/queues/{name}/messages", name=name)
            causes = {m["payload"]: m.get("causedBy") for m in page["messages"]}
            assert causes == {"invoice": [order], "unrelated": None}

    asyncio.run(main())


def test_a_cause_is_a_message_or_its_id(broker: Broker, name: str) -> None:
    with leat.Client(broker.url) as client:
        client.declare(name)
        order = client.publish(name, "order")
        for wrong in order, [order], str(order["messageId"]):
            with pytest.raises(TypeError, match='caused_by takes a Message or its id, such as the "messageId"'):
                client.publish(name, "invoice", caused_by=wrong)  # type: ignore[arg-type]
        client.publish(name, "invoice", caused_by=order["messageId"])
        flow = client.flow(order["messageId"])
        assert [m.get("causedBy") for m in flow["messages"]] == [None, [order["messageId"]]]
