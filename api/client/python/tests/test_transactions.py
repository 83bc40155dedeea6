"""What an effect can do to the transaction that it shares with a client. See test_contract.py.

The job "transactions" runs each scenario in an inbox, with every driver and mode that its client accepts, and then in a
projector. An effect writes two rows and publishes a message. Its first attempt has the scenario's steps in between.
A step is a statement or an action of the driver, and "try" swallows its error.
"""

from __future__ import annotations

import json
import socket
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from threading import Event, Thread
from typing import Any

import psycopg
import psycopg2
import pytest
from conftest import Broker
from psycopg.conninfo import conninfo_to_dict
from test_contract import CLIENTS, QUICK, Driver, Stage, eventually, together
from test_projections import ReadModel
from test_read_models import KILL
from test_two_logs import INBOX, beside

import leat

FIRST, SECOND, REFUSE = (f"insert into effects values ('ENTRY', '{part}')" for part in ("first", "second", "refuse"))
COMMITS, FAILS, UNKNOWN, PARTIAL = [True, False], ["error", True, False], ["error", False], ["partial", False]
"""what the attempts at an inbox return"""
SCENARIOS: dict[str, tuple[list[str], list[Any]]] = {
    "succeeds": ([], COMMITS),
    "fails": (["throw"], FAILS),
    "commits": (["commit()"], COMMITS),
    "commits unnoticed": (["commit -- unrecognized"], COMMITS),
    "commits and fails": (["commit()", "throw"], FAILS),
    "commits in SQL and fails": (["commit", "throw"], FAILS),
    "rolls back": (["try rollback()"], FAILS),
    "rolls back in SQL": (["rollback"], FAILS),
    "rolls back and begins again": (["rollback and chain"], FAILS),
    "rolls back, writes and commits": (["try rollback()", FIRST, "commit()"], FAILS),
    "rolls back to a savepoint": (["savepoint s", FIRST, "rollback to savepoint s"], COMMITS),
    "swallows an error": (["try select 1 / 0"], FAILS),
    "swallows an error and rolls back": (["try select 1 / 0", "try rollback()"], FAILS),
    "closes its cursor": (["close the cursor"], COMMITS),
    "closes its cursor and fails": (["close the cursor", "throw"], FAILS),
    "closes its connection": (["close the connection"], FAILS),
    "times out": (["time out"], FAILS),
    "swallows a timeout": (["try time out"], FAILS),
    "outlasts a time limit": (["set local idle_in_transaction_session_timeout = 1", "idle"], FAILS),
    "is cancelled": (["cancel"], FAILS),
    "is refused at the commit": ([REFUSE], FAILS),
    "is cut off before the commit": (["try select pg_terminate_backend(pg_backend_pid())"], FAILS),
    "is cut off during the commit": (["insert into effects values ('ENTRY', 'die')"], FAILS),
    "is cut off after the commit": (["select 'lose the response'"], UNKNOWN),
    "commits unnoticed and fails": (["commit -- unrecognized", "throw"], PARTIAL),
    "commits, begins again and fails": (["commit and chain", "throw"], PARTIAL),
    "commits unnoticed and is refused": (["commit -- unrecognized", REFUSE], PARTIAL),
}
PROJECTED = [*SCENARIOS][: [want for _, want in SCENARIOS.values()].index(PARTIAL) + 1]
"""a partial commit ends a projector"""
DEFERRED = "commits and fails"
"""needs a driver whose commit the client can defer, which psycopg 2 is not"""
TABLE = """grant leat_publisher to {0};
    create table {0}.effects (entry text, part text);
    alter table {0}.effects owner to {0};
    create function {0}.fail() returns trigger language plpgsql as $$ begin
        if new.part = 'die' then perform pg_terminate_backend(pg_backend_pid()), pg_sleep(10); end if;
        raise exception 'refused';
    end $$;
    create constraint trigger fail after insert on {0}.effects initially deferred
        for each row when (new.part in ('die', 'refuse')) execute function {0}.fail()"""


class Proxy:
    """Stands before PostgreSQL. It drops the response to a commit if a statement asks for that, and can go silent."""

    def __init__(self, url: str) -> None:
        given, self.listener = conninfo_to_dict(url), socket.create_server(("127.0.0.1", 0))
        self.target = f"{given['host']}/.s.PGSQL.{given['port']}"
        address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.url = f"postgres://{given['user']}:{given['password']}@{address}/{given['dbname']}?sslmode=disable"
        self.silent, self.swallowed = Event(), Event()
        Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            client, armed = self.listener.accept()[0], Event()
            server = socket.socket(socket.AF_UNIX)
            server.connect(self.target)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for source, target in (client, server), (server, client):
                Thread(target=self.relay, args=[source, target, armed], daemon=True).start()

    def relay(self, source: socket.socket, target: socket.socket, armed: Event) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if b"lose the response" in data:
                    armed.set()
                if armed.is_set() and b"C\0\0\0\x0bCOMMIT\0" in data:
                    break
                self.swallowed.set() if self.silent.is_set() else target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


def outcome(result: object) -> object:
    return result if isinstance(result, bool) else "partial" if "a part of its changes" in str(result) else "error"


def an_effect_happens_once_and_whole(s: Stage) -> None:
    model = ReadModel(s)
    model.sql(TABLE)
    s.publish(*[""] * len(SCENARIOS))
    s.call("PUT", "streams/{name}/points/p", {"from": "earliest"})
    s.call("PATCH", "streams/{name}/points/p", {"retry": QUICK})
    whole = [FIRST, "publish", SECOND]
    scenarios = [
        {
            "name": name,
            "deferred": name == DEFERRED,
            "attempts": [[*whole[:2], *steps, SECOND], *[whole] * (len(want) - 1)],
        }
        for name, (steps, want) in SCENARIOS.items()
    ]
    driver = s.start("transactions", url=s.broker.url, database=Proxy(model.url).url, scenarios=scenarios)
    assert driver.process.wait(600) == 0

    attempts, ends = dict(driver.said("inbox", "result")), dict(driver.said("projector", "result"))
    wrong = {e: got for e, got in attempts.items() if [*map(outcome, got)] != SCENARIOS[e.partition("/")[2]][1]}
    assert len(attempts) > len(SCENARIOS) and not wrong, json.dumps(wrong, indent=1)
    assert {*map(outcome, ends.values())} == {"partial"}, ends
    entries = [*attempts, *(f"{projector}/{name}" for projector in ends for name in PROJECTED)]
    expected = Counter(f"{entry} {part}" for entry in entries for part in ("first", "published", "second"))
    expected.subtract(f"{entry} second" for entry in entries if SCENARIOS[entry.partition("/")[2]][1] is PARTIAL)
    found = Counter(model.sql("select entry || ' ' || part from {0}.effects"))
    waiting = s.api.call("GET", "/v1/queues/{name}/messages", name=s.channel + ".parked", limit=1000)["messages"]
    found.update(f"{message['routingKey']} published" for message in waiting)
    assert (found - expected, expected - found) == ({}, {})


def an_inbox_causes_no_conflict_in_a_serializable_database(s: Stage) -> None:
    """Four transactions overlap: first while the inbox adopts the log, and then when it knows it."""
    model, ids = ReadModel(s), []
    model.sql(INBOX + "; alter role {0} set default_transaction_isolation = serializable")
    queue = beside(s, s.broker, ".q")
    queue.declare(maxDeliveries=2)  # the order "apply" uses one attempt itself
    queue.start("consume", database=model.url, concurrency=4)
    waiting = "select count(*) from pg_stat_activity where usename = '{0}' and wait_event_type = 'Lock'"
    for _ in range(2):
        with psycopg.connect(s.database) as gate:
            gate.execute(f"lock {model.role}.applied")
            ids += queue.publish(*["apply"] * 4, explicit=True)
            eventually(lambda: model.sql(waiting) == [4])
        assert not queue.dead_letters()
    assert model.sql("select id from {0}.applied order by id") == ids


def only_a_wrong_password_at_the_start_ends_a_projector(s: Stage) -> None:
    def waits(runner: Driver, error: str) -> None:
        eventually(lambda: runner.ended() or runner.err.read_text().count("waiting for the database") > 1)
        eventually(lambda: runner.ended() or error in runner.err.read_text())
        assert not runner.ended()

    model = ReadModel(s, maxAttempts=1)
    given = conninfo_to_dict(model.url)
    url = f"postgres://{model.role}:%s@127.0.0.1:{given['port']}/%s"  # only TCP asks for a password
    logins = ("wrong", given["dbname"]), ("secret", "not_created_yet"), ("secret", given["dbname"])
    wrong, early, runner = (s.start("project", database=url % login) for login in logins)
    assert wrong.process.wait(60) != 0 and "password" in wrong.err.read_text()
    waits(early, "does not exist")

    ids = s.publish("")
    assert model.applied() == ids
    model.sql("alter role {0} password 'rotated'")
    model.sql(KILL)
    ids += s.publish("")
    waits(runner, "password")
    model.sql("alter role {0} password 'secret'")  # stands for the program learning the new one
    assert model.applied() == ids and not model.parked()


def a_silent_database_does_not_delay_a_shutdown(s: Stage) -> None:
    def stop() -> None:
        """The pools of Go and TypeScript go on waiting when they are closed, so these drivers report before that."""
        runner.process.terminate()
        eventually(lambda: runner.process.poll() == 0 or runner.said("returned", "at"))
        runner.process.kill()

    model = ReadModel(s, maxAttempts=1)
    proxy, ids = Proxy(model.url), s.publish("")
    runner = s.start("project", database=proxy.url)
    assert model.applied() == ids
    proxy.silent.set()
    s.publish("")
    assert proxy.swallowed.wait(60)
    stop()
    proxy = Proxy(model.url)  # the first one may still swallow what the first runner has sent
    proxy.silent.set()
    runner = s.start("project", database=proxy.url)
    assert proxy.swallowed.wait(60)
    stop()
    assert s.point()["lag"] == 1 and "paused" not in s.point()


@pytest.mark.parametrize(
    "scenario",
    [
        an_effect_happens_once_and_whole,
        an_inbox_causes_no_conflict_in_a_serializable_database,
        only_a_wrong_password_at_the_start_ends_a_projector,
        a_silent_database_does_not_delay_a_shutdown,
    ],
)
def test_transactions(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


def test_an_inbox_refuses_what_would_lose_an_effect(broker: Broker, name: str) -> None:
    inbox = leat.Inbox(name, "public.leat_inbox")

    def stop(_: object) -> None:
        raise leat.Stop

    def start_over(cursor: Any) -> None:
        db.rollback()
        with db.transaction():
            cursor.execute("insert into public.leat_inbox values (%s, 'outer')", [name])

    with leat.Client(broker.url) as api, psycopg.connect(api.call("GET", "/v1/status")["databaseUrl"]) as db:
        inbox.create(db)
        wrong: Any
        for wrong in 4711, None, "", {"id": 1}:
            with pytest.raises(TypeError, match="needs a Message"):
                inbox.once(db, wrong, print)
        with pytest.raises(RuntimeError, match="rolled back"):
            inbox.once(db, "other", start_over)
        with pytest.raises(leat.Stop):  # its message is acked, so it has to commit
            inbox.once(db, "outer", stop)
        assert not inbox.once(db, "outer", print)

        message = leat.Message.of({"messageId": 17, "routingKey": "", "payload": 1})
        assert inbox.once(db, message, print)
        db.execute("update public.leat_inbox set at = at - interval '2 days' where message like '%17'")
        assert inbox.once(db, "17", print)
        assert inbox.prune(db, "1d") == 0 and not inbox.once(db, "17", print), "the key is younger than the message"

        fields = {"messageId": 18, "routingKey": "", "payload": 1}
        in_stream, in_queue = replace(leat.Message.of(fields), stream="s"), leat.Message.of(fields | {"receipt": "r"})
        assert inbox.once(db, in_stream, print)
        db.execute("update public.leat_inbox set at = at - interval '2 days' where message like '%18'")
        assert inbox.once(db, in_queue, print)
        assert inbox.prune(db, "1d") == 0 and not inbox.once(db, in_queue, print), "a later message shares the row"

        api.declare("poll")
        assert api.call("GET", "/v1/channels/poll")["name"] == "poll"


def test_an_inbox_notices_a_commit_before_a_lost_connection(broker: Broker, name: str) -> None:
    def effect(cursor: Any) -> None:
        cursor.connection.commit()
        cursor.execute("select pg_terminate_backend(pg_backend_pid())")

    inbox = leat.Inbox(name, "public.leat_inbox")
    with leat.Client(broker.url) as api:
        db = psycopg2.connect(api.call("GET", "/v1/status")["databaseUrl"])
    inbox.create(db)
    with pytest.raises(leat.Nack, match="a part of its changes"):
        inbox.once(db, "transfer", effect)
