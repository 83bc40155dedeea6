"""The jobs of test_transactions.py and test_two_logs.py, which describe their steps."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from contextlib import closing
from functools import partial
from typing import Any

import psycopg
import psycopg2
from libraries import ASYNCHRONOUS, PLAIN, Mode

import leat
from leat._adapter import settled, to_its_end


async def play(client: Any, mode: Mode, channel: str, entry: str, steps: list[str], tx: Any) -> None:
    for given in steps:
        try:
            match step := given.removeprefix("try "):
                case "publish":
                    await settled(client.publish_tx(tx, channel + ".parked", 1, key=entry))
                case "throw":
                    raise psycopg.Rollback
                case "commit()" | "rollback()":
                    await mode.call(tx, step[:-2])
                case "close the cursor":
                    tx = await mode.new_cursor(tx)
                case "close the connection":
                    await mode.call(tx, "close")
                case "time out" if isinstance(client, leat.AsyncClient):
                    # The statement has to fail even if the cancel request arrives too early, and is ignored.
                    await mode.execute(tx, "set local statement_timeout = 1000")
                    async with asyncio.timeout(0.02):
                        await mode.execute(tx, "select pg_sleep(10)")
                case "time out":
                    await mode.execute(tx, "set local statement_timeout = 20")
                    await mode.execute(tx, "select pg_sleep(10)")
                case "idle":
                    time.sleep(0.05)
                case "cancel":
                    raise asyncio.CancelledError
                case _:
                    await mode.execute(tx, step.replace("ENTRY", entry))
        except Exception:
            if step == given:
                raise


async def run(sync: bool, job: dict[str, Any], client: Any, say: Callable[..., None]) -> None:
    for name, mode in (PLAIN if sync else ASYNCHRONOUS).items():
        arguments = job, client, name, mode, say
        # Django refuses to work in the thread of an event loop.
        await (asyncio.to_thread(partial(to_its_end, in_inbox, *arguments)) if sync else in_inbox(*arguments))
        if not mode.block:
            await in_projector(*arguments)


def effect(client: Any, *arguments: Any) -> Coroutine[Any, Any, None] | None:
    return to_its_end(play, client, *arguments) if isinstance(client, leat.Client) else play(client, *arguments)


async def in_inbox(job: dict[str, Any], client: Any, name: str, mode: Mode, say: Callable[..., None]) -> None:
    sync = isinstance(client, leat.Client)
    inbox: Any = (leat.Inbox if sync else leat.AsyncInbox)("billing")

    async def attempt(entry: str, steps: list[str]) -> object:
        once = partial(inbox.once, connection, entry, partial(effect, client, mode, job["channel"], entry, steps))
        try:
            if sync:
                with mode.entered(connection):
                    return once()
            async with mode.entered(connection):
                return await once()
        except (Exception, asyncio.CancelledError) as error:
            return repr(error)

    connection = await settled(mode.connect(job["database"]))
    await settled(inbox.create(connection))
    autocommit = getattr(connection, "autocommit", None)
    for scenario in job["scenarios"]:
        if not scenario["name"].startswith(mode.skips):
            entry, results = f"{name}/{scenario['name']}", []
            for steps in scenario["attempts"]:
                if mode.closed(connection):
                    connection = await settled(mode.connect(job["database"]))
                results.append(await attempt(entry, steps))
                assert type(mode) is not Mode or connection.closed or connection.autocommit == autocommit
            say("inbox", result=[entry, results])
    await settled(connection.close())


async def in_projector(job: dict[str, Any], client: Any, name: str, mode: Mode, say: Callable[..., None]) -> None:
    seen: set[int] = set()

    def apply(tx: Any, message: leat.Message) -> object:
        scenario = job["scenarios"][message.offset]
        steps = scenario["attempts"][message.offset in seen or scenario["name"].startswith(mode.skips)]
        seen.add(message.offset)
        return effect(client, mode, job["channel"], f"projector-{name}/{scenario['name']}", steps, tx)

    for method, body in ("PUT", {"from": "earliest"}), ("PATCH", {"retry": {"baseDelay": "1ms", "maxDelay": "1ms"}}):
        await settled(client.call(method, "/v1/streams/{name}/points/" + name, body, name=job["channel"]))
    connect = partial(mode.connect, job["database"])
    try:
        await settled(client.project(job["channel"], name, apply, connect=connect, max_batch=job.get("batch", 1)))
    except Exception as error:
        say("projector", result=[f"projector-{name}", repr(error)])


async def apply(sync: bool, job: dict[str, Any], message: leat.Message) -> None:
    """Records a message through an inbox, and then fails once, so that the message comes again."""
    inbox: Any = (leat.Inbox if sync else leat.AsyncInbox)("billing")
    connection = await settled((psycopg.Connection if sync else psycopg.AsyncConnection).connect(job["database"]))
    try:
        await settled(inbox.create(connection))
        insert = f"insert into applied values ({message.id})"
        if await settled(
            inbox.once(connection, message, lambda c: c.execute(insert), key=message.headers.get("business"))
        ):
            raise RuntimeError("after the effect")
    finally:
        await settled(connection.close())


async def forward(sync: bool, job: dict[str, Any], _: leat.Message) -> None:
    """Publishes in a transaction of the job's database."""
    client = (leat.Client if sync else leat.AsyncClient)(job["url"], name="billing-v42")
    with closing(psycopg2.connect(job["database"])) as connection, connection:
        await settled(client.publish_tx(connection, job["channel"], 1, headers={"n": 1}))
