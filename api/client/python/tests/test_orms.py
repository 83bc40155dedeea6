"""What is particular to Django, SQLAlchemy, asyncpg and adapters. test_transactions.py has the shared scenarios."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import asyncpg
import django.db
import libraries
import psycopg
import pytest
import sqlalchemy
from conftest import Broker
from django.db.transaction import atomic, on_commit, set_rollback
from libraries import ASYNCHRONOUS, PLAIN, django_connection
from sqlalchemy.orm import Session, registry, sessionmaker
from test_contract import Stage, eventually
from test_projections import ReadModel
from test_read_models import KILL

import leat
from leat._adapter import settled, to_its_end

APPLIED = "select id from {0}.applied order by n"


class Applied:
    def __init__(self, id: int) -> None:
        self.id = id


COLUMNS: list[Any] = [
    sqlalchemy.Column("n", sqlalchemy.Integer, primary_key=True),
    sqlalchemy.Column("id", sqlalchemy.BigInteger),
]
registry().map_imperatively(Applied, sqlalchemy.Table("applied", sqlalchemy.MetaData(), *COLUMNS))


@pytest.fixture
def model(broker: Broker, name: str, tmp_path: Path) -> Iterator[ReadModel]:
    stage = Stage("python", broker, name, tmp_path)
    model = ReadModel(stage, maxAttempts=1)
    model.sql("grant leat_publisher to {0}; grant execute on function leat.cancel to {0}")
    with psycopg.connect(model.url) as db:
        leat.Inbox("billing").create(db)
    yield model
    stage.api.close()


@pytest.fixture
def inbox() -> leat.Inbox:
    return leat.Inbox("billing")


def insert(n: int) -> str:
    return f"insert into applied values ({n})"


def django_insert(n: int) -> None:
    with atomic(), django.db.connection.cursor() as cursor:
        cursor.execute(insert(n))


def throw(error: BaseException) -> None:
    raise error


def queued(model: ReadModel) -> list[Any]:
    return [message["payload"] for message in model.stage.call("GET", "queues/{name}.parked/messages")["messages"]]


def in_each_mode(model: ReadModel, test: Callable[..., Any]) -> None:
    """Runs a coroutine function with a number, a mode, its connection, and a client and an inbox that fit it."""

    async def run(n: int, mode: libraries.Mode, client: Any, inbox: Any) -> None:
        connection = await settled(mode.connect(model.url))
        await test(n, mode, connection, client, inbox)
        await settled(connection.close())

    async def run_async() -> None:
        async with leat.AsyncClient(model.stage.broker.url) as client:
            for n, mode in enumerate(ASYNCHRONOUS.values(), len(PLAIN)):
                await run(n, mode, client, leat.AsyncInbox("billing"))

    for n, mode in enumerate(PLAIN.values()):
        to_its_end(run, n, mode, model.stage.api, leat.Inbox("billing"))
    asyncio.run(run_async())


def as_effect(inbox: object, function: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return partial(to_its_end, function) if isinstance(inbox, leat.Inbox) else function


MODES = range(len(PLAIN) + len(ASYNCHRONOUS))


def test_an_inbox_inside_an_effect_joins_its_transaction(model: ReadModel) -> None:
    async def test(n: int, mode: libraries.Mode, connection: Any, _: Any, inbox: Any) -> None:
        async def write(value: int, fail: bool, tx: Any) -> None:
            await mode.execute(tx, insert(value))
            if fail:
                await mode.execute(tx, "select 1 / 0")

        async def outer(fail: bool, tx: Any) -> None:
            with pytest.raises(Exception, match="division by zero"):
                await settled(inbox.once(connection, f"inner {n}", as_effect(inbox, partial(write, -1, True))))
            effect = as_effect(inbox, partial(write, n, False))
            assert [await settled(inbox.once(db, f"inner {n}", effect)) for db in (tx, connection)] == [True, False]
            if fail:
                raise KeyError

        with pytest.raises(KeyError):
            await settled(inbox.once(connection, f"outer {n}", as_effect(inbox, partial(outer, True))))
        assert n not in model.sql(APPLIED)
        assert await settled(inbox.once(connection, f"outer {n}", as_effect(inbox, partial(outer, False))))

    in_each_mode(model, test)
    assert model.sql(APPLIED) == [*MODES]


@pytest.mark.parametrize("isolation", ["read committed", "serializable"])
def test_an_inbox_tells_logs_and_business_keys_apart(model: ReadModel, isolation: str) -> None:
    async def test(n: int, mode: libraries.Mode, connection: Any, _: Any, inbox: Any) -> None:
        message = leat.Message.of({"messageId": n, "routingKey": "", "payload": 1})
        effect = as_effect(inbox, lambda tx: mode.execute(tx, insert(n)))
        for given in replace(message, log="a"), replace(message, log="b"), str(n):
            assert [await settled(inbox.once(connection, given, effect)) for _ in range(2)] == [True, False]

    model.sql(f"alter role {{0}} set default_transaction_isolation = '{isolation}'")
    in_each_mode(model, test)
    assert model.sql(APPLIED) == sorted([*MODES] * 3)


@pytest.mark.parametrize("isolation", ["read committed", "serializable"])
def test_an_inbox_tells_failures_apart(model: ReadModel, isolation: str) -> None:
    async def test(n: int, mode: libraries.Mode, connection: Any, _: Any, inbox: Any) -> None:
        effect = as_effect(inbox, lambda tx: mode.execute(tx, insert(n)))

        async def once(id: int, *deaths_at: tuple[str, str]) -> Any:
            deaths = [{"queue": q, "reason": "rejected", "at": at, "count": 1} for q, at in deaths_at]
            copy = {"messageId": id + n, "originMessageId": n + 1, "channel": "errors", "publishedTo": "orders"}
            message = leat.Message.of(copy | {"routingKey": "", "headers": {"leat-deaths": deaths}}, log="a")
            return await settled(inbox.once(connection, message, effect))

        billing, shipping = ("billing", "1"), ("shipping", "2")
        assert await once(100, billing) and await once(200, shipping)
        assert not await once(100, billing) and not await once(300, ("errors", "3"), billing)

    model.sql(f"alter role {{0}} set default_transaction_isolation = '{isolation}'")
    in_each_mode(model, test)
    assert model.sql(APPLIED) == sorted([*MODES] * 2)


def test_stop_commits_the_effect_even_in_a_block_of_the_application(model: ReadModel) -> None:
    async def test(n: int, mode: libraries.Mode, connection: Any, _: Any, inbox: Any) -> None:
        async def effect(tx: Any) -> None:
            await mode.execute(tx, insert(n))
            raise leat.Stop

        with pytest.raises(leat.Stop):
            if isinstance(inbox, leat.Inbox):
                with mode.entered(connection):
                    inbox.once(connection, str(n), as_effect(inbox, effect))
            else:
                async with mode.entered(connection):
                    await inbox.once(connection, str(n), effect)
        assert await settled(inbox.prune(connection, 3600)) == 0

    in_each_mode(model, test)
    assert model.sql(APPLIED) == [*MODES]


def test_a_publish_and_a_cancel_commit_with_their_owner(model: ReadModel) -> None:
    client, queue = model.stage.api, model.stage.channel + ".parked"

    async def renew(client: Any, db: Any, payload: int) -> None:
        assert await settled(client.cancel_tx(db, queue, "k")) == 1
        await settled(client.publish_tx(db, queue, payload, key="k", priority=1, ttl="1h", caused_by=[first]))

    async def check(client: Any, db: Any, payload: int) -> None:
        for end, stored in (db.rollback, payload - 1), (db.commit, payload):
            await renew(client, db, payload)
            await settled(end())
            assert queued(model) == [stored]
        await settled(db.close())

    async def check_async() -> None:
        async with leat.AsyncClient(model.stage.broker.url) as client:
            await check(client, libraries.async_scoped_session(model.url), 4)
            await check(client, await libraries.engine("asyncpg", model.url, True).connect(), 5)
            async with asyncpg.create_pool(**libraries.login(model.url), min_size=1) as pool:
                with pytest.raises(TypeError, match=r"pass a connection from its acquire\(\)"):
                    await client.publish_tx(pool, queue, 0)
                async with pool.acquire() as db, db.transaction():
                    await renew(client, db, 6)

    first = client.publish(queue, 0, key="k")["messageId"]
    to_its_end(check, client, libraries.engine("psycopg2", model.url).connect(), 1)
    to_its_end(check, client, libraries.session("psycopg", model.url), 2)
    to_its_end(check, client, libraries.scoped_session(model.url), 3)
    asyncio.run(check_async())
    with suppress(KeyError), atomic(using=django_connection(model.url).alias):
        to_its_end(renew, client, django.db.connection, 7)
        raise KeyError
    assert queued(model) == [6]


def test_what_has_no_transaction_is_refused(model: ReadModel, inbox: leat.Inbox) -> None:
    engine = libraries.engine("psycopg", model.url)
    autocommit = engine.execution_options(isolation_level="AUTOCOMMIT")
    refused = {
        r"pass a Session, or a connection from its begin\(\)": engine,
        "pass a session that it has made": sessionmaker(engine),
        "pass django.db.connection": django.db.connections,
        "READ COMMITTED": Session(autocommit),
        "not of sqlite": Session(sqlalchemy.create_engine("sqlite://")),
        "needs an AsyncInbox": libraries.async_session(model.url),
        "or a leat.Adapter": model.url,
    }
    for advice, given in refused.items():
        with pytest.raises(TypeError, match=advice):
            inbox.once(given, "key", lambda _: sys.exit("the effect has run"))
    with pytest.raises(TypeError, match="READ COMMITTED"):
        model.stage.api.project(model.stage.channel, "p", print, connect=autocommit.connect)


def test_a_session_is_flushed_and_its_block_decides(model: ReadModel, inbox: leat.Inbox) -> None:
    with libraries.session("psycopg2", model.url) as session:
        with pytest.raises(sqlalchemy.exc.DataError):
            inbox.once(session, "1", lambda tx: tx.add(Applied(1 << 70)))
        assert inbox.once(session, "1", lambda tx: tx.add(Applied(1 if tx is session else 0)))
        with suppress(KeyError), session.begin():
            assert inbox.once(session, "2", lambda tx: tx.add(Applied(-1)))
            raise KeyError
        with session.begin():
            session.add(Applied(2))
            with suppress(sqlalchemy.exc.DataError):
                inbox.once(session, "2", lambda tx: tx.add(Applied(1 << 70)))
            assert inbox.once(session, "2", lambda tx: tx.add(Applied(3)))
            session.add(Applied(4))
        assert session.query(Applied).count() == 4  # this begins a transaction that no block will commit
        assert inbox.once(session, "5", lambda tx: tx.add(Applied(5)))
    assert model.sql(APPLIED) == [1, 2, 3, 4, 5]


def test_django_knows_of_the_transaction(model: ReadModel, inbox: leat.Inbox) -> None:
    db, committed = django_connection(model.url), list[list[int]]()

    def effect(n: int, _: object) -> None:
        on_commit(lambda: committed.append(model.sql(APPLIED)))
        with atomic(durable=django.VERSION >= (4, 1)):
            django_insert(n)

    with pytest.raises(RuntimeError, match="rolled back"):
        inbox.once(db, "1", lambda tx: (effect(-1, tx), set_rollback(True)))  # type: ignore[func-returns-value]
    with suppress(KeyError), atomic():
        assert inbox.once(db, "1", partial(effect, -1))
        raise KeyError
    assert inbox.once(db, "1", partial(effect, 1))
    assert inbox.once(db.connection, "2", partial(effect, 2))
    assert committed == [[1], [1, 2]]

    with suppress(leat.Stop), atomic():
        inbox.once(db, "3", partial(effect, 3))
        raise leat.Stop
    with suppress(leat.Stop), atomic():  # without an inbox, a block rolls back as always
        django_insert(-1)
        raise leat.Stop
    db.set_autocommit(False)
    assert inbox.once(db, "4", partial(effect, 4)) and model.sql(APPLIED) == [1, 2, 3, 4]
    db.close()


def test_a_block_of_django_that_settles_its_message_commits_only_up_to_the_inbox(
    model: ReadModel, inbox: leat.Inbox
) -> None:
    db, hooks = django_connection(model.url), list[int]()

    def write(n: int, _: object = None) -> None:
        django_insert(n)
        on_commit(lambda: hooks.append(n))

    for n, outcome in enumerate([leat.Stop(), leat.Nack("spam", action="discard")]):
        with pytest.raises(type(outcome)), atomic():
            inbox.once(db, str(n), partial(write, n))
            write(-1)
            raise outcome
    assert model.sql(APPLIED) == hooks == [0, 1]

    def stop(n: int, _: object) -> None:
        write(n)
        raise leat.Stop

    block_of_a_test = atomic()
    block_of_a_test._from_testcase = True
    for n, outermost in (-1, block_of_a_test), (2, atomic()):
        with pytest.raises(leat.Stop), outermost, atomic():
            inbox.once(db, "2", partial(stop, n))
    assert model.sql(APPLIED) == hooks == [0, 1, 2]

    model.sql("alter table {0}.applied add unique (id) initially deferred")
    with pytest.raises(RuntimeError, match="duplicate key"), atomic():  # with Stop, the message would be acked
        inbox.once(db, "3", partial(stop, 1))
    assert inbox.once(db, "3", partial(write, 3)) and model.sql(APPLIED) == hooks == [0, 1, 2, 3]
    db.close()


def test_a_publish_that_sqlalchemy_rolls_back_unawares_is_logged(
    model: ReadModel, caplog: pytest.LogCaptureFixture
) -> None:
    client, queue, lost = model.stage.api, model.stage.channel + ".parked", list[int]()

    async def lose_async() -> None:
        engine = libraries.engine("psycopg", model.url, True)
        async with leat.AsyncClient(model.stage.broker.url) as client, engine.connect() as db:
            lost.append(await client.publish_tx((await db.get_raw_connection()).driver_connection, queue, "lost"))
            await db.commit()

    for driver in "psycopg", "psycopg2":
        engine = libraries.engine(driver, model.url)
        with engine.begin() as db:
            client.publish_tx(db.connection.driver_connection, queue, "stored")
        with suppress(KeyError), engine.begin() as db:
            client.publish_tx(db.connection.driver_connection, queue, "rolled back on purpose")
            raise KeyError
        with engine.connect() as db:
            lost.append(client.publish_tx(db.connection.driver_connection, queue, "lost"))
            db.commit()
    asyncio.run(lose_async())
    assert queued(model) == ["stored"] * 2
    assert [text.partition("(")[2].partition(")")[0] for text in caplog.messages] == [
        f"message {id} in {queue}" for id in lost
    ]


def test_the_connection_behind_an_orm_works_with_a_cursor(model: ReadModel, inbox: leat.Inbox) -> None:
    def check(n: int, given: Any, execute: Callable[[int], object]) -> None:
        def effect(cursor: Any) -> None:
            execute(n)
            cursor.execute("select %s::integer", [n])
            model.stage.api.publish_tx(cursor, model.stage.channel + ".parked", cursor.fetchone()[0])

        inbox.create(given)
        with pytest.raises(SystemExit):
            inbox.once(given, str(n), lambda cursor: sys.exit(effect(cursor)))  # type: ignore[func-returns-value]
        assert [inbox.once(given, str(n), effect) for _ in range(2)] == [True, False]

    for n, driver in enumerate(["psycopg", "psycopg2"]):
        with libraries.engine(driver, model.url).connect() as db:
            check(n, db.connection.driver_connection, lambda n: db.exec_driver_sql(insert(n)))
    atomic()(check)(2, django_connection(model.url), django_insert)
    assert model.sql(APPLIED) == queued(model) == [0, 1, 2]


@pytest.mark.parametrize("kind", ["queue", "stream"])
def test_a_django_worker_renews_its_connection(model: ReadModel, kind: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("leat._subscription.RUN", 60)  # also between the messages of one run
    s, sessions = model.stage, list[int]()
    queue = s.channel + ".jobs"
    s.api.declare(queue, kind=kind, policy={"maxDeliveries": 1} if kind == "queue" else {})

    def handle(message: leat.Message) -> None:
        try:
            with django.db.connection.cursor() as cursor:
                cursor.execute("select pg_backend_pid()")
                sessions.append(cursor.fetchone()[0])
        except django.db.Error:
            sessions.append(0)
        match message.payload:
            case "kill":
                model.sql(KILL)
            case "age":
                django.db.connection.settings_dict["CONN_MAX_AGE"] = 60
                django.db.connection.close_at = 0
            case "stop":
                raise leat.Stop

    django_connection(model.url)
    for order in "", "kill", "age", "stop":
        s.api.publish(queue, order)
    if kind == "queue":
        s.api.consume(queue, handle)
    else:
        s.api.subscribe(queue, handle, start="earliest")
    assert 0 not in sessions and [*map(sessions.index, sessions)] == [0, 0, 2, 3]


def test_an_async_django_worker_fails_only_once_for_a_lost_connection(model: ReadModel) -> None:
    from asgiref.sync import sync_to_async

    s = model.stage
    queue = s.channel + ".jobs"
    s.api.declare(queue, policy={"maxDeliveries": 2, "retry": {"baseDelay": "1ms"}})

    async def handle(message: leat.Message) -> None:
        await sync_to_async(lambda: django.db.connection.cursor().execute(insert(message.payload)))()
        model.sql(KILL)

    async def consume() -> None:
        async with leat.AsyncClient(s.broker.url) as client:
            worker = asyncio.create_task(client.consume(queue, handle))
            await asyncio.to_thread(eventually, lambda: len(model.sql(APPLIED)) == 2)
        await worker

    django_connection(model.url)
    for n in 1, 2:
        s.api.publish(queue, n)
    asyncio.run(consume())


@pytest.mark.parametrize("name_of_mode", ["django", "session", "async session", "async asyncpg"])
def test_a_lost_connection_of_an_orm_counts_no_attempt(model: ReadModel, name_of_mode: str) -> None:
    s, seen = model.stage, set[int]()
    sync = not name_of_mode.startswith("async ")
    mode, ids = (PLAIN if sync else ASYNCHRONOUS)[name_of_mode.split()[-1]], s.publish("", "")

    async def apply(tx: Any, message: leat.Message) -> None:
        if message.id not in seen:
            seen.add(message.id)
            model.sql(KILL)
        await mode.execute(tx, insert(message.id))
        if message.id == ids[-1]:
            raise leat.Stop

    handle = partial(to_its_end, apply) if sync else apply
    s.api.project(s.channel, "p", handle, connect=partial(mode.connect, model.url))
    assert model.applied() == ids and not model.parked()


@pytest.mark.parametrize("name_of_mode", ["django", "session", "async session", "async asyncpg"])
def test_an_orm_repairs_a_held_key(model: ReadModel, name_of_mode: str) -> None:
    s, failed = model.stage, list[int]()
    sync = not name_of_mode.startswith("async ")
    mode = (PLAIN if sync else ASYNCHRONOUS)[name_of_mode.split()[-1]]
    s.call("PATCH", "streams/{name}/points/p", {"parkIn": ""})
    held = s.publish("", "", key="a")

    async def apply(tx: Any, message: leat.Message) -> None:
        await mode.execute(tx, insert(message.id))
        if len(failed) < 2 and message.id == held[0]:  # in its batch, and alone
            failed.append(message.id)
            raise KeyError
        if message.id == held[-1]:
            raise leat.Stop

    handle = partial(to_its_end, apply) if sync else apply
    s.api.project(s.channel, "p", handle, connect=partial(mode.connect, model.url), hold_keys_in=s.channel + ".held")
    assert model.sql(APPLIED) == held
    assert model.sql(f"select 1 from {{0}}.leat_inbox where consumer = '{s.channel}.held'"), "nothing was parked"


class DbApi(leat.Adapter):
    def query(self, statement: str, values: tuple[Any, ...]) -> list[Any]:
        with closing(self.connection.cursor()) as cursor:
            cursor.execute(statement, values)
            return cursor.fetchall() if cursor.description else []

    def begin(self) -> None:
        """The driver begins with the first statement."""

    def commit(self) -> None:
        self.connection.commit()

    def rollback(self) -> None:
        self.connection.rollback()

    def close(self) -> None:
        self.connection.close()


def test_an_application_can_have_its_own_adapter(model: ReadModel, inbox: leat.Inbox) -> None:
    s = model.stage

    def apply(db: Any, message: leat.Message) -> None:
        if message.headers["do"] == "rollback":
            db.rollback()
        assert inbox.once(DbApi(db), message, lambda db: db.execute(insert(message.id)))
        if message.id == last:
            raise leat.Stop

    first, rolled_back, last = s.publish("", "rollback", "")
    s.api.project(s.channel, "p", apply, connect=lambda: DbApi(psycopg.connect(model.url)))
    assert model.applied() == [first, last] and model.parked() == [rolled_back]

    with psycopg.connect(model.url) as db, ThreadPoolExecutor() as other:
        adapter = DbApi(db)
        with pytest.raises(KeyError):
            inbox.once(adapter, "key", lambda _: throw(KeyError()))
        with pytest.raises(RuntimeError, match="give each handler its own"):
            inbox.once(adapter, "key", lambda _: other.submit(inbox.once, adapter, "other", print).result())
        assert inbox.once(adapter, "key", lambda _: s.api.publish_tx(adapter, s.channel + ".parked", "sent"))
    assert queued(model)[-1] == "sent"


def test_a_conflict_does_not_hide_the_loss_of_earlier_work(model: ReadModel, inbox: leat.Inbox) -> None:
    """The inbox repeats a transaction after a conflict only if it knows that the transaction was empty."""
    for n, adapted in enumerate([True, False]):
        with psycopg.connect(model.url) as db, psycopg.connect(model.url) as other:
            db.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
            db.execute(insert(n))
            assert inbox.once(other, str(n), print)
            with pytest.raises(psycopg.errors.SerializationFailure):
                inbox.once(DbApi(db) if adapted else db, str(n), print)
