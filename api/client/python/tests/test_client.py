from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from conftest import Broker

import leat
from leat import AsyncClient, Message


def test_what_is_published_comes_back(broker: Broker, name: str) -> None:
    async def main() -> None:
        async with AsyncClient(broker.url, name="tester") as client:
            assert (await client.declare(name, policy={"maxDeliveries": 3}))["kind"] == "queue"
            payloads = [{"ö": [1, None, 2**70]}, None, "text", b"\x00\xff", b""]
            for payload in payloads:
                await client.publish(name, payload, key="k", headers={"a": {"b": 1}}, ttl=60)
            got: list[Message] = []

            async def handle(message: Message) -> None:
                got.append(message)
                if len(got) == len(payloads):
                    raise leat.Stop

            await client.consume(name, handle)
            assert [message.payload for message in got] == payloads
            assert (got[0].key, got[0].headers, got[0].attempt) == ("k", {"a": {"b": 1}}, 1)
            channel = await client.call("GET", "/v1/channels/{name}", name=name)
            assert channel["counts"]["ready"] == channel["counts"]["inFlight"] == 0

    asyncio.run(main())


def test_calls_share_requests(broker: Broker, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A bad message fails for its own caller only, and the others keep their order."""
    requests = 0
    send = AsyncClient._send

    async def count(*arguments: Any, **named: Any) -> Any:
        nonlocal requests
        requests += 1
        return await send(*arguments, **named)

    async def main() -> None:
        async with AsyncClient(broker.url) as client:
            await client.declare(name, kind="stream")
            monkeypatch.setattr(AsyncClient, "_send", count)
            results = await asyncio.gather(*(client.publish(name, n) for n in range(1500)))
            assert [result["offset"] for result in results] == list(range(1500))
            assert requests == 2

            bad: list[Any] = [client.publish(name, n, priority=7 if n % 5 == 0 else 0) for n in range(10)]
            bad += [
                client.publish(name, float("nan")),
                client.publish(name, "\ud800"),
                client.publish(name, "x" * 2**20),
            ]
            responses = await asyncio.gather(*bad, return_exceptions=True)
            codes = [response.code if isinstance(response, leat.Error) else type(response).__name__ for response in responses]
            fine = ["dict"] * 4
            assert codes == [
                "invalid_field",
                *fine,
                "invalid_field",
                *fine,
                "ValueError",
                "UnicodeEncodeError",
                "payload_too_large",
            ]
            assert isinstance(responses[0], leat.Error) and responses[0].field == "priority"

    asyncio.run(main())


def test_errors(broker: Broker, name: str) -> None:
    async def handle(message: Message) -> None: ...

    async def main() -> None:
        async with AsyncClient(broker.url) as client:
            for call in client.publish(name, 1), client.consume(name, handle), client.subscribe(name, handle):
                with pytest.raises(leat.Error) as refused:
                    await call
                assert (refused.value.code, refused.value.retryable) == ("channel_not_found", False)
            with pytest.raises(leat.Error) as refused:
                await client.declare(name, policy={"retry": {"jitter": 7}})
            assert (refused.value.code, refused.value.field) == ("invalid_field", "policy.retry.jitter")
            await client.declare(name)
            await client.publish(name, 1, dedup_id="a")
            assert (await client.publish(name, 1, dedup_id="a"))["duplicate"]
            with pytest.raises(leat.Error, match="dedup_conflict"):
                await client.publish(name, 2, dedup_id="a")
        async with AsyncClient("http://127.0.0.1:1") as client:
            with pytest.raises(leat.Error) as refused:
                await client.declare(name)
            error = refused.value
            assert (error.code, error.retryable, error.uncertain) == ("unreachable", True, False)

    asyncio.run(main())


def test_what_a_handler_raises_decides(broker: Broker, name: str) -> None:
    async def main() -> None:
        async with AsyncClient(broker.url) as client:
            await client.declare(
                name, mode="fifo", policy={"nonRetryable": ["KeyError"], "circuit": {"enabled": False}}
            )
            for payload in ["retry", "release", "dead", "discard", "KeyError", "last"]:
                await client.publish(name, payload, key="k")
            got: list[tuple[str, int]] = []

            async def handle(message: Message) -> None:
                got.append((message.payload, message.attempt))
                match message.payload:
                    case "retry" if message.attempt == 1:
                        raise leat.Nack("later", delay=0.1)
                    case "release" if len(got) < 4:
                        raise leat.Nack(action="release")
                    case "dead":
                        raise leat.Nack("no such address", action="deadLetter", error_class="address")
                    case "discard":
                        raise leat.Nack(action="discard")
                    case "KeyError":
                        raise KeyError("customer")
                    case "last":
                        raise leat.Stop

            await client.consume(name, handle, concurrency=4)
            assert got == [
                *[("retry", 1), ("retry", 2), ("release", 1), ("release", 1)],
                *[("dead", 1), ("discard", 1), ("KeyError", 1), ("last", 1)],
            ]
            page = await client.call("GET", "/v1/queues/{name}/dead-letters", name=name)
            assert [(dead["errorClass"], dead["detail"]) for dead in page["deadLetters"]] == [
                ("address", "no such address"),
                ("KeyError", "'customer'"),
            ]

    asyncio.run(main())


def test_the_results_of_a_batch_error_count_as_they_are_at_the_end(broker: Broker, name: str) -> None:
    def handle(batch: list[Message]) -> None:
        results: list[Any] = [None] * len(batch)
        error = leat.BatchError(results)
        results[:] = [{"fine": None, "odd": "text", "last": leat.Stop()}[message.payload] for message in batch]
        if any(results):
            raise error

    with leat.Client(broker.url) as client:
        client.declare(name, policy={"maxDeliveries": 1})
        for payload in "fine", "odd", "last":
            client.publish(name, payload)
        client.consume_batches(name, handle)
        assert [(dead.payload, dead.fields["detail"]) for dead in client.dead_letters(name)] == [
            ("odd", "no exception: 'text'")
        ]


def test_leases_are_extended(broker: Broker, name: str) -> None:
    async def main() -> None:
        async with AsyncClient(broker.url) as client:
            await client.declare(name)
            await client.publish(name, 1)
            await client.publish(name, 2)
            attempts: list[int] = []

            async def handle(message: Message) -> None:
                attempts.append(message.attempt)
                await asyncio.sleep(6)
                if len(attempts) >= 2:
                    raise leat.Stop

            await client.consume(name, handle, lease=5)
            assert attempts == [1, 1]

    asyncio.run(main())


def test_a_subscription_resumes_at_its_point(broker: Broker, name: str) -> None:
    async def main() -> None:
        async with AsyncClient(broker.url) as client:
            await client.declare(name, kind="stream")
            await asyncio.gather(*(client.publish(name, n, key=f"k.{n % 3}") for n in range(3000)))
            got: list[int] = []

            async def handle(message: Message) -> None:
                if message.payload == 1500 and 1500 not in failed:
                    failed.append(1500)
                    raise ValueError("not yet")
                got.append(message.payload)
                if message.payload == 2999:
                    raise leat.Stop

            failed: list[int] = []
            with pytest.raises(ValueError, match="not yet"):
                await client.subscribe(name, handle, point="p", start="earliest")
            await client.subscribe(name, handle, point="p")
            assert got == list(range(3000))

            # Subscribe without a point: with a key filter, from an offset, and from a time.
            got.clear()
            failed.append(1500)
            await client.subscribe(name, handle, start=0, key="k.2", concurrency=5)
            assert sorted(got) == list(range(2, 3000, 3))
            got.clear()
            await client.subscribe(name, handle, start=datetime(2020, 1, 1, tzinfo=UTC))
            assert got == list(range(3000))

    asyncio.run(main())


def test_only_another_subscriber_takes_the_point(broker: Broker, name: str) -> None:
    async def main() -> None:
        async with AsyncClient(broker.url) as client:
            await client.declare(name, kind="stream")
            got: asyncio.Queue[int] = asyncio.Queue()

            async def handle(message: Message) -> None:
                got.put_nowait(message.payload)

            await client.call("PUT", "/v1/streams/{name}/points/p", {}, name=name)  # not single-active
            subscription = asyncio.create_task(client.subscribe(name, handle, point="p"))
            await client.publish(name, 1)
            assert await got.get() == 1
            # An earlier connection of the subscription reaches the broker late.
            path = "/v1/streams/{name}/points/{point}"
            member = (await client.call("GET", path, name=name, point="p"))["members"][0]["member"]
            late = {"name": name, "point": "p", "member": member}
            socket = await client._open("/v1/streams/{name}/subscribe", late)
            await socket.receive("messages")  # the first frame shows that it has taken the point
            await socket.close()
            await client.publish(name, 2)
            assert await got.get() == 2
            while (await client.call("GET", path, name=name, point="p"))["lag"]:
                await asyncio.sleep(0.05)

            other = asyncio.create_task(client.subscribe(name, handle, point="p"))
            with pytest.raises(leat.Error, match="point_taken.*singleActive"):
                await subscription
            other.cancel()

    asyncio.run(main())


def test_a_group_shares_a_stream(broker: Broker, name: str) -> None:
    async def main() -> None:
        async with AsyncClient(broker.url) as client:
            await client.declare(name, kind="stream")
            got: dict[str, list[int]] = {}
            members: list[set[str]] = [set(), set(), set()]
            rounds = 0

            def member(number: int) -> asyncio.Task[None]:
                async def handle(message: Message) -> None:
                    members[number].add(message.key)
                    got.setdefault(message.key, []).append(message.payload)

                subscription = client.subscribe(
                    name, handle, point="g", start="earliest", partitions=8, concurrency=4, key="#"
                )
                return asyncio.create_task(subscription)

            async def point() -> Any:
                return await client.call("GET", "/v1/streams/{name}/points/{point}", name=name, point="g")

            async def publish(least: int) -> None:
                """Publishes rounds of messages, and goes on until each member has had one."""
                nonlocal rounds
                end = rounds + least
                while rounds < end or not all(members[: len(tasks)]):
                    await asyncio.gather(*(client.publish(name, rounds, key=str(key)) for key in range(20)))
                    await asyncio.sleep(0.05)
                    rounds += 1

            tasks = [member(0), member(1)]
            await publish(15)
            tasks.append(member(2))
            await publish(15)
            tasks[0].cancel()
            await publish(20)
            while (await point())["lag"]:
                await asyncio.sleep(0.1)
            assert {key: list(dict.fromkeys(payloads)) for key, payloads in got.items()} == {
                str(key): list(range(rounds)) for key in range(20)
            }
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    asyncio.run(asyncio.wait_for(main(), 120))


def test_without_asyncio(broker: Broker, name: str) -> None:
    with leat.Client(broker.url) as client:
        client.declare(name)
        with ThreadPoolExecutor(20) as threads:
            ids = {published["messageId"] for published in threads.map(lambda n: client.publish(name, n), range(500))}
        assert len(ids) == 500
        got: list[int] = []
        done = threading.Event()

        def handle(message: Message) -> None:
            if message.payload == 3 and message.attempt == 1:
                raise leat.Nack(delay=0)
            got.append(message.payload)
            if len(got) == 500:
                done.set()

        consumer = threading.Thread(target=client.consume, args=(name, handle), kwargs={"concurrency": 10})
        consumer.start()
        assert done.wait(60)
        client.close()  # ends the consumer
        consumer.join()
        assert sorted(got) == list(range(500))
        counts = client.call("GET", "/v1/channels/{name}", name=name)["counts"]  # the client reconnects
        assert (counts["ready"], counts["inFlight"]) == (0, 0)


def test_the_first_program(broker: Broker) -> None:
    readme = (Path(__file__).parents[1] / "README.md").read_text()
    program = readme.split("```python\n")[1].split("```")[0].replace("http://127.0.0.1:8080", broker.url)
    with subprocess.Popen([sys.executable, "-u", "-c", program], stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout and process.stdout.readline() == "ann {'order': 4711}\n"
        process.terminate()
        assert process.wait(timeout=30) == 0


SYNC = """
import leat, sys, time
def handle(message):
    print("began", flush=True)
    while not all(reader.stopped.done() for reader in leat._signals.readers):
        time.sleep(0.01)
    time.sleep(0.5)
    print("ended", flush=True)
with leat.Client(sys.argv[1]) as client:
    client.consume(sys.argv[2], handle)
print("left", flush=True)
"""
ASYNC = """
import asyncio, leat, sys
async def handle(message):
    print("began", flush=True)
    while not all(reader.stopped.done() for reader in leat._signals.readers):
        await asyncio.sleep(0.01)
    await asyncio.sleep(0.5)
    print("ended", flush=True)
async def main():
    async with leat.AsyncClient(sys.argv[1]) as client:
        await client.consume(sys.argv[2], handle)
    print("left", flush=True)
asyncio.run(main())
"""


@pytest.mark.parametrize("program", [SYNC, ASYNC], ids=["sync", "async"])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signals_let_a_handler_finish(broker: Broker, name: str, program: str, number: signal.Signals) -> None:
    # A shell starts background jobs with SIGINT ignored, and the program would inherit that.
    program = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n" + program
    with leat.Client(broker.url) as client:
        client.declare(name)
        client.publish(name, 1)
        client.publish(name, 2)
        with subprocess.Popen(
            [sys.executable, "-c", program, broker.url, name], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as process:
            assert process.stdout and process.stdout.readline() == "began\n"
            process.send_signal(number)
            try:
                output, errors = process.communicate(timeout=30)
            finally:
                process.kill()  # leaving the block waits for the process
        if number == signal.SIGTERM:
            assert (process.returncode, output, errors) == (0, "ended\nleft\n", "")
        elif program.endswith(SYNC):
            assert (process.returncode, output, errors) == (-signal.SIGINT, "ended\n", "")
        else:
            assert output == "ended\n" and errors.endswith("KeyboardInterrupt\n")
        deadline = time.monotonic() + 10  # the broker releases the second message long before its lease ends
        while (counts := client.call("GET", "/v1/channels/{name}", name=name)["counts"])["inFlight"]:
            assert time.monotonic() < deadline, counts
            time.sleep(0.05)
        assert counts["ready"] == 1


def test_a_handler_can_publish_while_its_client_closes(broker: Broker, name: str) -> None:
    client = leat.Client(broker.url)
    closing = threading.Thread(target=client.close, daemon=True)

    def handle(_: Message) -> None:
        closing.start()
        while client._current().loop:  # until the close has begun
            time.sleep(0.01)
        client.publish(name, "effect", delay="1h")

    client.declare(name)
    client.publish(name, "job")
    consumer = threading.Thread(target=client.consume, args=(name, handle), daemon=True)
    consumer.start()
    consumer.join(60)
    assert not consumer.is_alive()
    with client:
        counts = client.call("GET", "/v1/channels/{name}", name=name)["counts"]
    assert (counts["ready"], counts["inFlight"], counts["delayed"]) == (0, 0, 1)
