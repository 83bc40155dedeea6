"""The jobs of test_transactions.py and test_two_logs.py, which describe their steps."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, closing
from functools import partial
from typing import Any

import psycopg
import psycopg2
from psycopg.rows import dict_row, scalar_row
from psycopg2.extras import RealDictCursor

import leat
from leat._transaction import settled, to_its_end


def psycopg2_in_autocommit(url: str) -> Any:
    connection = psycopg2.connect(url, cursor_factory=RealDictCursor)
    connection.autocommit = True
    return connection


def modes_of(kind: Any) -> dict[str, Callable[[str], Any]]:
    return {
        "psycopg": partial(kind.connect, row_factory=scalar_row, prepare_threshold=0),
        "autocommit": partial(kind.connect, autocommit=True, row_factory=dict_row),
        "pipeline": kind.connect,
    }


PLAIN = modes_of(psycopg.Connection) | {"psycopg2": psycopg2.connect, "psycopg2-autocommit": psycopg2_in_autocommit}


async def play(client: Any, channel: str, entry: str, steps: list[str], cursor: Any) -> None:
    connection = cursor.connection
    for given in steps:
        try:
            match step := given.removeprefix("try "):
                case "publish":
                    await settled(client.publish_tx(cursor, channel + ".parked", 1, key=entry))
                case "throw":
                    raise psycopg.Rollback
                case "commit()" | "rollback()":
                    await settled(getattr(connection, step[:-2])())
                case "close the cursor":
                    await settled(cursor.close())
                    cursor = connection.cursor()
                case "close the connection":
                    await settled(connection.close())
                case "time out" if isinstance(connection, psycopg.AsyncConnection):
                    async with asyncio.timeout(0.02):
                        await (await cursor.execute("select pg_sleep(10)")).fetchall()
                case "time out":
                    cursor.execute("set local statement_timeout = 20")
                    cursor.execute("select pg_sleep(10)")
                case "cancel":
                    raise asyncio.CancelledError
                case _:
                    await settled(cursor.execute(step.replace("ENTRY", entry)))
        except Exception:
            if step == given:
                raise


async def run(sync: bool, job: dict[str, Any], client: Any, say: Callable[..., None]) -> None:
    inbox: Any = (leat.Inbox if sync else leat.AsyncInbox)("billing")

    def effect(entry: str, steps: list[str], cursor: Any) -> Coroutine[Any, Any, None] | None:
        arguments = client, job["channel"], entry, steps, cursor
        return to_its_end(play, *arguments) if sync else play(*arguments)

    async def attempt(mode: str, connection: Any, entry: str, steps: list[str]) -> object:
        once = partial(inbox.once, connection, entry, partial(effect, entry, steps))
        try:
            if mode == "pipeline" and not sync:
                async with connection.pipeline():
                    return await once()
            with ExitStack() as stack:
                if mode == "pipeline":
                    stack.enter_context(connection.pipeline())
                return await settled(once())
        except (Exception, asyncio.CancelledError) as error:
            return repr(error)

    for mode, connect in (PLAIN if sync else modes_of(psycopg.AsyncConnection)).items():
        connection = await settled(connect(job["database"]))
        await settled(inbox.create(connection))
        scenarios = [s for s in job["scenarios"] if not (mode.startswith("psycopg2") and s["deferred"])]
        for scenario in scenarios:
            entry, results = f"{mode}/{scenario['name']}", []
            for steps in scenario["attempts"]:
                if connection.closed:
                    connection = await settled(connect(job["database"]))
                results.append(await attempt(mode, connection, entry, steps))
                assert connection.closed or connection.autocommit == mode.endswith("autocommit")
            say("inbox", result=[entry, results])
        if mode == "pipeline":
            continue
        seen: set[int] = set()

        def apply(cursor: Any, message: leat.Message, mode: str = mode, seen: set[int] = seen) -> object:
            scenario = job["scenarios"][message.offset]
            steps = scenario["attempts"][
                message.offset in seen or (mode.startswith("psycopg2") and scenario["deferred"])
            ]
            seen.add(message.offset)
            return effect(f"projector-{mode}/{scenario['name']}", steps, cursor)

        try:
            await settled(
                client.project(job["channel"], mode, apply, connect=partial(connect, job["database"]), max_batch=1)
            )
        except Exception as error:
            say("projector", result=[f"projector-{mode}", repr(error)])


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
