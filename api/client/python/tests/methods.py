"""A call of each method of the client without options, for test_last_release.py."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import psycopg

import leat


def calls_on(stream: str, database: str) -> dict[str, Callable[[leat.Client], object]]:
    """Returns the calls in the order in which they have to run. The stream is versioned."""
    queue, connect = stream + ".queue", partial(psycopg.connect, database)
    taken: list[Any] = []
    rebuild: Any = {"keys": ["ann"], "delete_rows": print, "connect": connect}

    def take(*arguments: Any) -> None:
        taken.append(arguments[-1])
        raise leat.Stop

    def in_transaction(call: Callable[..., object], *arguments: object) -> None:
        with connect() as tx:
            call(tx, queue, *arguments)

    def request(client: leat.Client) -> None:
        with ThreadPoolExecutor() as pool:
            reply = pool.submit(client.request, queue, 1)
            [delivery] = client.call("POST", "/v1/queues/{name}/poll", {"wait": "20s"}, name=queue)["deliveries"]
            taken.append(leat.Message.of(delivery))
            client.reply(taken[-1], 1)
            reply.result()

    return {
        "declare": lambda c: c.declare(queue),
        "call": lambda c: c.call("PUT", "/v1/streams/{name}/points/p", {}, name=stream),
        "publish": lambda c: c.publish(queue, 1),
        "consume": lambda c: c.consume(queue, take),
        "flow": lambda c: c.flow(taken[-1]),
        "wait_for_flow": lambda c: c.wait_for_flow(taken[-1]),
        "replace": lambda c: c.replace(queue, 1, key="ann"),
        "cancel": lambda c: c.cancel(queue, "ann"),
        "cancel_tx": lambda c: in_transaction(c.cancel_tx, "ann"),
        "publish_tx": lambda c: in_transaction(c.publish_tx, 1),
        "transact": lambda c: c.transact({"publish": [{"channel": queue, "messages": [{"payload": 1}]}]}),
        "consume_batches": lambda c: c.consume_batches(queue, take),
        "dead_letters": lambda c: c.dead_letters(queue),
        "recover": lambda c: c.recover(queue, all=True),
        "purge_dead_letters": lambda c: c.purge_dead_letters(queue, all=True),
        "request": request,
        "reply": lambda c: c.reply(taken[-1], 1),
        "append": lambda c: c.append(stream, "ann", 1, expected_version=0),
        "update": lambda c: c.update(stream, "ann", lambda _: [1]),
        "load": lambda c: c.load(stream, "ann"),
        "subscribe": lambda c: c.subscribe(stream, take, point="p", auto_commit=False),
        "report_failure": lambda c: c.report_failure(stream, "p", taken[-1], "no order 7"),
        "commit": lambda c: c.commit(stream, "p", taken[-1]),
        "wait_for_point": lambda c: c.wait_for_point(stream, "p", 0),
        "fail_point": lambda c: c.fail_point(stream, "p", 1, "no order 7"),
        "subscribe_batches": lambda c: c.subscribe_batches(stream, take, point="b"),
        "project": lambda c: c.project(stream, "q", take, connect=connect),
        "project_batches": lambda c: c.project_batches(stream, "r", take, connect=connect),
        "rebuild_keys": lambda c: c.rebuild_keys(stream, "q", print, **rebuild),
        "rebuild_keys_batches": lambda c: c.rebuild_keys_batches(stream, "r", print, **rebuild),
        "close": lambda c: c.close(),
    }
