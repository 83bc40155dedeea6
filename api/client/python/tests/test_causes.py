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


def test_waiting_for_a_flow(broker: Broker, name: str) -> None:
    with leat.Client(broker.url) as client:
        client.declare(name)
        order = client.publish(name, "order")["messageId"]
        with pytest.raises(leat.Error, match=f"timeout: .* Message {order} in {name} waits for a consumer"):
            client.wait_for_flow(order, timeout="10ms")

        def handle(message: leat.Message) -> None:
            if message.payload == "mail":
                raise leat.Stop
            client.publish(name, "mail")

        client.consume(name, handle)
        assert [m["state"] for m in client.wait_for_flow(order)["messages"]] == ["acked", "acked"]
        client.publish(name, "late", caused_by=order)
        [late] = client.call("POST", "/v1/queues/{name}/poll", {"wait": "30s"}, name=name)["deliveries"]
        nack = {"receipts": [late["receipt"]], "action": "deadLetter", "reason": "no address"}
        client.call("POST", "/v1/queues/{name}/nack", nack, name=name)
        with pytest.raises(leat.Error, match=r"flow_failed: .* has failed.* no address"):
            client.wait_for_flow(order)


def test_a_flow_that_is_too_large_has_not_failed(broker: Broker, name: str) -> None:
    with leat.Client(broker.url) as client:
        client.declare(name, kind="stream")
        order = client.publish(name, "order")["messageId"]
        client.call("POST", "/v1/channels/{name}/messages", {"messages": [{"payload": 1, "causedBy": [order]}] * 10_000}, name=name)
        with pytest.raises(leat.Error, match=r"flow_failed: .* is not known to be finished. The flow is too large to judge"):
            client.wait_for_flow(order)


def test_a_wait_can_leave_out_points(broker: Broker, name: str) -> None:
    with leat.Client(broker.url) as client:
        client.declare(name, kind="stream")
        client.call("PUT", "/v1/streams/{name}/points/abandoned", {}, name=name)
        event = client.publish(name, 1)["messageId"]
        with pytest.raises(leat.Error, match="waits for point abandoned"):
            client.wait_for_flow(event, timeout="10ms")
        assert client.wait_for_flow(event, ignore_points=True)["outcome"] == "finished"
