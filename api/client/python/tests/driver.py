"""Runs one job of test_contract.py with the Python client: driver.py sync|async JOB"""

from __future__ import annotations

import asyncio
import base64
import copy
import dataclasses
import itertools
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, cast

import leat
from leat._publisher import Publisher

SYNC = sys.argv[1] == "sync"
job = json.loads(sys.argv[2])
channel, point = job["channel"], job.get("point")
INSERT = "insert into public.effects values (%s, %s)"


def token() -> str:
    try:
        with open(job["tokenFile"]) as file:
            return file.read().strip()
    except OSError as error:  # an issuer's library has errors of its own
        raise LookupError(str(error)) from None


Client: Any = leat.Client if SYNC else leat.AsyncClient
client = Client(
    job["url"],
    auto_cause=not job.get("noAutoCause"),
    token=token if "tokenFile" in job else None,
    trust_env=job.get("trustEnv", False),
)


async def call(method: str, *arguments: Any, **named: Any) -> Any:
    function = getattr(client, method)
    return await (asyncio.to_thread(function, *arguments, **named) if SYNC else function(*arguments, **named))


def say(event: str, **more: object) -> None:
    os.write(1, json.dumps({"event": event, "at": time.time(), **more}).encode() + b"\n")


class NoSuchOrder(Exception):
    pass


class Unprintable(BaseException):
    def __str__(self) -> str:
        raise self.args[0]

    def __bool__(self) -> bool:
        return False


ODD: list[BaseException] = [
    StopIteration(),
    Unprintable(KeyError()),
    asyncio.CancelledError(),
    GeneratorExit(),
    ValueError("\ud800\0"),
    leat.Nack(action="later"),  # type: ignore[arg-type]
    leat.Nack("yesterday", delay=-1),
    leat.Snooze("100000h"),
]


class Fatal(Exception):
    pass


def compose(shape: Any) -> Exception:
    """Builds an error from a name, or from a list of "wrap" or "join" and further errors."""
    match shape:
        case ["wrap", cause]:
            error = RuntimeError("no order 7")
            error.__cause__ = compose(cause)
            return error
        case ["join", *members]:
            return ExceptionGroup("joined", [compose(member) for member in members])
    errors: dict[str, Exception] = {
        "fail": NoSuchOrder("no order 7"),
        "fatal": Fatal("no order 7"),
        "dead": leat.Nack("no order 7", action="deadLetter"),
        "discard": leat.Nack("no order 7", action="discard"),
        "stop": leat.Stop(),
        "snooze": leat.Snooze("1 hour"),
        "overdue": leat.Snooze("-1ms"),
    }
    return errors[shape]


overdue = itertools.count(1)


def fail(message: leat.Message) -> None:
    match message.headers.get("do"):
        case "throw" if not job.get("fixed"):
            raise NoSuchOrder("no order 7")
        case "nested":
            raise NoSuchOrder("no order 7") from ValueError("ü" * 9000 + "the first cause")
        case "snooze" if not os.path.exists(message.headers["gate"]):
            raise leat.Snooze(0.05)
        case "down" if not os.path.exists(message.headers["gate"]):
            raise ConnectionError("the service is down")
        case "odd":
            raise ODD[message.headers["odd"] % len(ODD)]
        case "compose" if message.headers["error"] != "overdue" or next(overdue) <= 3:
            raise compose(message.headers["error"])
        case "crash":
            os._exit(137)


async def handle(message: leat.Message) -> None:
    say("begin", id=message.id, key=message.key, attempt=message.attempt)
    while not os.path.exists(message.headers.get("until", "/")):
        try:
            await asyncio.sleep(0.01)
        except asyncio.CancelledError:
            if not message.headers.get("stubborn"):  # the other drivers always wait on
                raise
    fail(message)
    match message.headers.get("do"):
        case "slow":
            await asyncio.sleep(0.3)
        case "hang":
            try:
                while not os.path.exists(message.headers["gate"]):
                    await asyncio.sleep(0.01)
            except asyncio.CancelledError:
                say("cancelled", id=message.id)
                raise
        case "reply":
            await call("reply", message, [message.payload])
        case "cause":
            await cause(message)
        case "commit":
            await call("commit", channel, point, message)
        case "apply" | "forward":
            import driver_transactions

            await getattr(driver_transactions, message.headers["do"])(SYNC, job, message)
        case "inbox" if once(message) if SYNC else await once_async(message):
            raise RuntimeError("after the effect")
    if job.get("brief"):
        say("end", id=message.id, key=message.key)
        return
    binary = isinstance(message.payload, bytes)
    raw = base64.b64encode(message.raw).decode()
    text, headers = binary or json.dumps(message.payload), json.dumps(message.headers)
    say("end", id=message.id, key=message.key, raw=raw, binary=binary, json=text, headers=headers)


async def cause(message: leat.Message) -> None:
    out, id = channel + ".out", message.id
    await call("publish", out, 1, key=f"publish-{id}")
    await call("append", out, f"append-{id}", 1, expected_version=0)
    part = {"channel": out, "messages": [{"payload": 1, "routingKey": f"transact-{id}"}]}
    await call("transact", {"publish": [part]})
    await call("publish", out, 1, key=f"named-{id}", caused_by=[message])
    await call("publish", out, 1, key=f"none-{id}", caused_by=[])
    async with leat.AsyncClient(job["url"].replace("127.0.0.1", "localhost")) as stranger:
        await stranger.publish(out, 1, key=f"stranger-{id}")
    say("flow", ids=[m["messageId"] for m in (await call("flow", message))["messages"]])


def once(message: leat.Message) -> bool:
    import psycopg  # imported lazily, so that other jobs start faster

    def effect(cursor: Any) -> None:
        cursor.execute(INSERT, (channel, message.attempt))
        assert message.attempt > 1, "in the effect"

    inbox = leat.Inbox(channel, "public.leat_inbox")
    with psycopg.connect(job["database"], autocommit=message.attempt == 1) as connection:
        inbox.create(connection)
        assert inbox.prune(connection, 3600) == 0
        return inbox.once(connection, message, effect)


async def once_async(message: leat.Message) -> bool:
    import psycopg

    async def effect(cursor: Any) -> None:
        await cursor.execute(INSERT, (channel, message.attempt))
        assert message.attempt > 1, "in the effect"

    inbox = leat.AsyncInbox(channel, "public.leat_inbox")
    async with await psycopg.AsyncConnection.connect(job["database"]) as connection:
        await inbox.create(connection)
        assert await inbox.prune(connection, 3600) == 0
        return await inbox.once(connection, message, effect)


async def handle_batch(batch: list[leat.Message]) -> None:
    say("batch", size=len(batch))
    results: list[Exception | None] = []
    for message in batch:
        try:
            await handle(message)
            results.append(None)
        except Exception as error:
            if job["do"] == "subscribe" or job.get("whole"):
                raise
            results.append(error)
    if any(results):
        raise leat.BatchError(results)


def plain(handler: Callable[[Any], Awaitable[None]]) -> Callable[[Any], None]:
    async def run(argument: Any) -> None:
        await handler(argument)

    def in_thread(argument: Any) -> None:
        if isinstance(argument, leat.Message) and argument.headers.get("do") == "odd":
            fail(argument)  # a coroutine would turn StopIteration into another exception
        asyncio.run(run(argument))

    return in_thread


def order(payload: Any) -> Any:
    if not isinstance(payload["total"], int):
        raise TypeError("total must be an integer")
    return payload


def read() -> Any:
    """Consumes or subscribes. The asyncio client returns an awaitable."""
    options: dict[str, Any] = {"concurrency": job.get("concurrency", 1)}
    if job["do"] == "subscribe":
        options |= {"point": point or None, "start": None if point else "earliest", "partitions": job.get("partitions")}
        options |= {"auto_commit": not job.get("manual"), "report_failures": job.get("report", False)}
    if job.get("typed"):
        options["decode"] = order
    if job.get("fullRetryBatches"):
        options["full_retry_batches"] = True
    if job.get("isolateRetries"):
        options["isolate_retries"] = True
    handler: Any = handle
    method = job["do"]
    if "batch" in job:
        handler, method, options["max_batch"] = handle_batch, method + "_batches", job["batch"]
    return getattr(client, method)(channel, plain(handler) if SYNC else handler, **options)


enqueue = Publisher.enqueue
queued = 0


def enqueue_and_count(*arguments: Any) -> None:
    """Counts the messages that have their place in the client's order."""
    global queued
    enqueue(*arguments)
    queued += 1


cast(Any, Publisher).enqueue = enqueue_and_count


async def publish(n: int, given: dict[str, str]) -> None:
    values: dict[str, Callable[[], object]] = {
        "text": lambda: given["value"],
        "bytes": lambda: base64.b64decode(given["bytes"]),
        "integer": lambda: int(given["value"]),
        "json": lambda: json.loads(given["value"]),
        "unsendable": lambda: {1, 2},
    }
    while SYNC and queued < n:  # publish in order across threads; an unsendable message must come last
        await asyncio.sleep(0.01)
    try:
        payload = values[given["kind"]]()
        await call("publish", channel, payload, key=given.get("key", ""), content_type=given.get("contentType"))
        say("stored", n=n)
    except (leat.Error, TypeError):
        say("refused", n=n)


async def request(n: int, given: dict[str, str]) -> None:
    try:
        reply = await call("request", channel, int(given["value"]), timeout=job["timeout"], headers={"do": "reply"})
        say("reply", n=n, value=reply.payload)
    except leat.Error as error:
        say("failed", n=n, code=error.code)


async def code(attempt: Awaitable[object]) -> str | None:
    try:
        await attempt
    except leat.Error as error:
        return error.code
    return None


async def ledger() -> None:
    def withdraw(history: leat.History) -> list[int]:
        return [-400] if sum(message.payload for message in history.messages) >= 400 else []

    await call("append", channel, "ann", 1000, expected_version=0)
    conflict = await code(call("append", channel, "ann", 1000, expected_version=0))
    await asyncio.gather(*(call("update", channel, "ann", withdraw) for _ in range(4)))
    history = await call("load", channel, "ann")
    behind = await code(call("wait_for_point", channel, point, 0, wait=0.01))
    transaction = {
        "commit": [{"stream": channel, "point": point, "offset": 0}],
        "publish": [{"channel": channel + ".out", "messages": [{"payload": 1000}]}],
    }
    duplicates = [(await call("transact", transaction))["duplicate"] for _ in range(2)]
    reached = await call("wait_for_point", channel, point, 0)
    say("ledger", seen=[conflict, history.version, behind, duplicates, reached["next"]])


async def wait_for_each() -> None:
    for offset in range(3):
        try:
            say("waited", outcome=(await call("wait_for_point", channel, point, offset))["outcome"])
        except leat.Error as error:
            say("waited", outcome=f"{error.code}: {error.point and error.point['outcome']}")


async def replace() -> None:
    for given in job["messages"]:
        try:
            stored = await call("replace", channel, int(given["value"]), key=given["key"], delay="1h")
            say("replaced", result=stored["messageId"])
        except leat.Error as error:
            say("replaced", result=error.code)


async def triage() -> None:
    letters = await call("dead_letters", channel, key="ann")
    recovered = (await call("recover", channel, letters[:1]))["recovered"]
    purged = (await call("purge_dead_letters", channel, key="bob"))["purged"]
    say("triage", seen=[len(letters), letters[0].payload, letters[0].fields["detail"], recovered, purged])


INITIAL: list[int] = []


def fold_account(account: dict[str, Any], event: leat.Message) -> dict[str, Any]:
    account["amounts"].append(int(event.payload))
    when, content_type = event.fields["publishedAt"], event.fields["contentType"]
    account["last"] = [event.version, event.id, event.offset, event.key, when, content_type, event.headers]
    return account


LIMITS = job.get("cache", {})
CACHE = leat.EntityCache(
    fold=fold_account,
    initial={"amounts": [], "last": None},
    clone=copy.deepcopy,
    max_keys=LIMITS.get("maxKeys", 10),
    ttl=LIMITS.get("ttl", 300_000) / 1000,
)
SUMS = leat.EntityCache(
    snapshots=leat.Snapshots(channel + ".snapshots", every=5, initial=0, fold=lambda total, event: total + event.payload)
)


def options_of(given: dict[str, Any]) -> dict[str, Any]:
    """Returns the options of a call that every kind of update takes."""
    allowed = {"allow_erased": given.get("allowErased", False), "allow_trimmed": given.get("allowTrimmed", False)}
    return allowed | {"dedup_id": given.get("dedupId"), "timeout": given.get("timeout", 0) / 1000 or None}


@dataclasses.dataclass
class Card:
    frozen: bool = False


@dataclasses.dataclass
class Wallet:
    balance: int = 0
    card: Card = dataclasses.field(default_factory=Card)


async def spend(given: dict[str, Any], events: list[leat.EventData], seen: dict[str, object]) -> Any:
    """The state is a dataclass in one of the two Python drivers, and plain JSON in the other."""
    folded = []

    def as_json(wallet: Any) -> Any:
        return dataclasses.asdict(wallet) if SYNC else wallet

    def fold(wallet: Any, event: leat.Message) -> Any:
        folded.append(event)
        state = as_json(wallet)
        after = Wallet(state["balance"] + event.payload, Card(state["card"]["frozen"] or event.payload == 0))
        return after if SYNC else dataclasses.asdict(after)

    def decide(history: leat.History) -> list[leat.EventData]:
        seen.update(state=as_json(history.state), folded=len(folded))
        if as_json(history.state)["card"]["frozen"]:
            raise leat.Error("frozen", "")
        return events

    form: Any = {"make_initial": Wallet, "decode": Wallet} if SYNC else {"initial": dataclasses.asdict(Wallet())}
    snapshots = leat.Snapshots(channel + ".snapshots", fold=fold, **form)
    return await call("update", channel, given["key"], decide, snapshots=snapshots, **options_of(given))


async def call_key(given: dict[str, Any]) -> None:
    """See test_event_sourcing.py."""
    seen: dict[str, object] = {}
    key, events = given["key"], [leat.EventData(**event) for event in given.get("events", [])]
    options, loop = options_of(given), asyncio.get_running_loop()

    def decide(history: leat.History) -> list[leat.EventData]:
        if "inner" in given and not seen:
            asyncio.run_coroutine_threadsafe(call_key(given["inner"]), loop).result()
        seen.update(version=history.version, first=history.first, gaps=history.gaps)
        seen["events"] = [[m.version, m.payload, m.headers.get("type")] for m in history.messages]
        seen["state"] = history.snapshot and history.snapshot.state
        if history.snapshot and isinstance(state := history.snapshot.state, dict):
            seen["state"] = state.copy()
            state.clear()  # must not reach the next attempt
        seen["basis"] = history.basis
        return events

    try:
        stored = []
        if given["method"] == "append":
            versions = {"expected_version": given["expected"], "expected_versions": given.get("others")}
            stored = await call("append", channel, key, *events, **versions)
        elif given["method"] == "book":
            states: list[list[int]] = []

            def book(history: leat.History) -> list[leat.EventData]:
                states.append(history.state["amounts"].copy())
                seen.update(states=states, last=history.state["last"])
                history.state["amounts"].clear()  # must not reach the cache
                if sum(states[-1]) + given["amount"] >= 0:
                    return events
                if given.get("quietly"):
                    return []
                raise leat.Error("overdrawn", "")

            cache = leat.EntityCache(fold=fold_account, initial={}) if given.get("noClone") else CACHE
            stored = await call("update", channel, key, book, cache=cache, **options)
        elif given["method"] == "add":

            def add(history: leat.History) -> list[leat.EventData]:
                seen["state"] = history.state
                return events

            stored = await call("update", channel, key, add, cache=SUMS, **options)
        elif given["method"] == "spend":
            stored = await spend(given, events, seen)
        elif given["method"] == "fold":
            folded = []

            def fold(amounts: list[int], event: leat.Message) -> list[int]:
                folded.append(event)
                amounts.append(event.payload)
                return amounts

            def decide_on_state(history: leat.History) -> list[leat.EventData]:
                seen.update(state=history.state.copy(), folded=len(folded))
                history.state.clear()  # must not reach the snapshot
                return events

            snapshots = leat.Snapshots(channel + ".snapshots", every=given["every"], initial=INITIAL, fold=fold)
            stored = await call("update", channel, key, decide_on_state, snapshots=snapshots, **options)
        elif given["method"] == "update":
            snapshot = leat.Snapshot(**given["snapshot"]) if "snapshot" in given else None
            if snapshot and isinstance(snapshot.state, dict) and not given.get("noClone"):
                options["clone"] = dict.copy
            stored = await call("update", channel, key, decide, snapshot=snapshot, **options)
        else:
            decide(await call("load", channel, key, from_version=given["from"]))
        seen["stored"] = [message["version"] for message in stored]
    except leat.Error as error:
        seen["error"] = "uncertain" if error.uncertain and not error.retryable else error.code
        if given.get("explain"):
            seen["text"] = str(error)
    except (TypeError, leat.PayloadError) as error:
        seen["text"] = str(error)
    say("called", seen=seen)


def project() -> Any:
    """The asyncio client returns an awaitable."""
    import psycopg

    def note(message: leat.Message) -> None:
        if job.get("hold"):
            say("applying", offset=message.offset, version=message.version, publishedAt=message.fields["publishedAt"])

    def apply(cursor: Any, message: leat.Message) -> None:
        note(message)
        cursor.execute("insert into applied values (%s)", [message.id])
        if message.headers.get("do") == "swallow":
            with suppress(psycopg.Error):
                cursor.execute("select 1 / 0")
        elif message.headers.get("do") == "rollback":
            cursor.connection.rollback()
        elif message.headers.get("do") == "abort":
            cursor.execute("rollback")
        plain(handle)(message)

    async def apply_async(cursor: Any, message: leat.Message) -> None:
        note(message)
        await cursor.execute("insert into applied values (%s)", [message.id])
        if message.headers.get("do") == "swallow":
            with suppress(psycopg.Error):
                await cursor.execute("select 1 / 0")
        elif message.headers.get("do") == "rollback":
            await cursor.connection.rollback()
        elif message.headers.get("do") == "abort":
            await cursor.execute("rollback")
        await handle(message)

    def apply_all(cursor: Any, batch: list[leat.Message]) -> None:
        say("batch", size=len(batch))
        for message in batch:
            apply(cursor, message)

    async def apply_all_async(cursor: Any, batch: list[leat.Message]) -> None:
        say("batch", size=len(batch))
        for message in batch:
            await apply_async(cursor, message)

    def connect() -> Any:
        kind = psycopg.Connection if SYNC else psycopg.AsyncConnection
        return kind.connect(job["database"], autocommit="partitions" in job)

    options = {"connect": connect, "partitions": job.get("partitions"), "max_batch": job.get("batch", 100)}
    options |= {"hold_keys_in": job["hold"]} if job.get("hold") else {}
    options |= {"inbox": leat.Inbox(job["inbox"])} if job.get("inbox") else {}
    if job.get("batches"):
        return client.project_batches(channel, point, apply_all if SYNC else apply_all_async, **options)
    return client.project(channel, point, apply if SYNC else apply_async, **options)


async def step(method: str) -> None:
    try:
        if method == "publish":
            await call("publish", channel, 1)
        else:
            await call("call", method.upper(), "/v1/channels/{name}", name=channel)
    except leat.Error as error:
        say("call", error=str(error))
    else:
        say("call", error="")


async def main() -> None:
    match job["do"]:
        case "publish" | "request":
            each = publish if job["do"] == "publish" else request
            await asyncio.gather(*(each(n, given) for n, given in enumerate(job["messages"])))
        case "project":
            await project()
        case "transactions":
            import driver_transactions

            await driver_transactions.run(SYNC, job, client, say)
        case "rebuild":
            import driver_rebuild

            await driver_rebuild.run(SYNC, job, client, say)
        case "keys":
            for given in job["calls"]:
                await asyncio.gather(*(call_key(given) for _ in range(given.get("times", 1))))
        case "calls":
            for given in job["steps"]:
                await step(**given)
        case "replace":
            await replace()
        case "triage":
            await triage()
        case "ledger":
            await ledger()
        case "wait":
            await wait_for_each()
        case _:
            await read()
    await call("close")


if SYNC and job["do"] in ("consume", "subscribe"):
    read()
elif SYNC and job["do"] == "project":
    project()
else:
    asyncio.run(main())
