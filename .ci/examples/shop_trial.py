"""Runs one example shop while things break, and checks after each fault that every effect has happened exactly once.

A fault strikes at the worst moment, and at the same one on any machine: a deferred trigger holds eight handlers and the
projector inside their COMMIT. The trial knows only what docs/examples/README.md says of all shops. make compat runs it on
the last release's shops too, so it must not demand more than they offer.
"""

import secrets
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import httpx
import psycopg
from leat.testing import Broker
from shop_network import Payments, Proxy, reserve_port

HANDLERS = 8
PATIENCE = 120  # seconds; only a trial that fails waits this long
CUSTOMERS = "ann", "bob", "cy"

GATES = """
create table invoices_gate ();
create table customers_gate ();
create function pass_gate() returns trigger language plpgsql security definer as $$
begin
    assert current_setting('transaction_isolation') = tg_argv[0], 'the shop has chosen another isolation level';
    execute format('lock table public.%I in row share mode', tg_table_name || '_gate');
    return null;
end $$;
create constraint trigger gate after insert on invoices
    initially deferred for each row execute function pass_gate('{isolation}');
create constraint trigger gate after insert or update on customers
    initially deferred for each row execute function pass_gate('{isolation}')"""
WAITING = """select count(*) from pg_locks where not granted and relation = %s::regclass
    and database = (select oid from pg_database where datname = current_database())"""
PUBLISHER = (
    "select rolname from pg_roles where rolname like 'leat%publisher' and has_schema_privilege(oid, 'leat', 'usage')"
)


class Failure(Exception):
    pass


def wait_until(what: str, condition: Callable[[], object], check: Callable[[], None]) -> None:
    """Polls a condition. check raises if there is no point in waiting any longer."""
    deadline = time.monotonic() + PATIENCE
    while not condition():
        check()
        if time.monotonic() > deadline:
            raise Failure(f"waited in vain until {what}")
        time.sleep(0.1)


def status_of(url: str) -> int | None:
    with suppress(httpx.TransportError):
        return WEB.get(url).status_code
    return None


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise Failure(f"{what}: found {found}, expected {expected}")


def expect_once(what: str, found: Iterable[Any], expected: Iterable[Any]) -> None:
    have, want = Counter(found), Counter(expected)
    if have != want:
        raise Failure(f"{what}: too many of {list(have - want)}, missing {list(want - have)}")


WEB = httpx.Client(timeout=PATIENCE, trust_env=False, headers={"Connection": "close"})


class Trial:
    """A shop with a broker, a database and a database role of its own. The stack removes them."""

    def __init__(self, stack: ExitStack, folder: Path, environment: dict[str, str], isolation: str) -> None:
        self.folder, self.isolation = folder, isolation
        self.work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.log = stack.enter_context((self.work / "log").open("a"))
        self.broker = stack.enter_context(Broker(folder / "leat.yml"))
        self.client = self.broker.client
        self.db = stack.enter_context(psycopg.connect(self.broker.application_url, autocommit=True))
        self.payments = stack.enter_context(closing(Payments()))
        self.to_database = stack.enter_context(closing(Proxy(self.db.info.port)))
        self.to_broker = stack.enter_context(closing(Proxy(urlsplit(self.broker.url).port or 0)))
        self.role, port = f"shop_{self.db.info.dbname}", reserve_port(stack)
        self.customers = f"http://127.0.0.1:{port}/customers"
        self.environment = environment | {
            "PORT": str(port),
            "LEAT_URL": f"http://{self.to_broker.address}",
            "DATABASE_URL": f"postgresql://{self.role}@{self.to_database.address}/{self.db.info.dbname}",
            "PGPASSFILE": str(self.work / "pgpass"),
            "PAYMENTS_URL": self.payments.url,
        }
        self.commands = dict(line.split(": ", 1) for line in (folder / "Procfile").read_text().splitlines())
        self.workers = [name for name in self.commands if name not in ("release", "web")]
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        stack.callback(self.clean_up)
        self.orders: dict[str, tuple[str, int]] = {}
        """the customer and the cents of each order so far"""

    def run(self) -> None:
        steps = (
            self.deploy,
            self.payments_are_down,
            self.handlers_overlap,
            self.workers_are_killed,
            self.database_connections_are_cut,
            self.broker_connections_are_cut,
            self.sessions_are_terminated,
            self.password_is_rotated,
            self.shut_down,
        )
        for step in steps:
            try:
                step()
                self.verify()
            except (Failure, httpx.HTTPError) as failure:
                output = "\n".join((self.work / "log").read_text(errors="replace").splitlines()[-40:])
                raise Failure(f"{step.__name__.replace('_', ' ')}: {failure}\n{output}") from None

    # The steps

    def deploy(self) -> None:
        [[publisher]] = self.db.execute(PUBLISHER)
        self.db.execute(f"""create role {self.role} login in role {publisher};
            alter role {self.role} set default_transaction_isolation = '{self.isolation}';
            grant create on database {self.db.info.dbname} to {self.role};
            grant create on schema public to {self.role}""")
        self.distribute(self.change_password())
        # Only the backoff is shortened. A message still has the five attempts of the default policy.
        retry = {"baseDelay": "50ms", "maxDelay": "1s"}
        self.client.call("PATCH", "/v1/channels/{name}", {"policy": {"retry": retry}}, name="billing")
        self.start("release")
        expect("the status of release", self.processes.pop("release").wait(), 0)
        self.db.execute(GATES.format(isolation=self.isolation))
        self.start("web", *self.workers)
        self.wait("the web server responds", lambda: status_of(f"{self.customers}/ann") == 404)

    def payments_are_down(self) -> None:
        self.payments.is_up = lambda order: False
        self.publish_orders()
        self.wait("the read model has caught up", self.read_model_has_caught_up)
        self.place_order()
        self.wait("each order has met the outage", lambda: self.payments.calls.keys() == self.orders.keys())
        self.payments.is_up = lambda order: True
        self.wait_until_billed()
        expect("failed attempts", self.failed_attempts(), [])

    def place_order(self) -> None:
        """Uses the command, while the read model lags behind."""
        url, (count, cents) = f"{self.customers}/ann/orders", self.totals()["ann"]
        expect("an order over the limit", WEB.post(url, json={"cents": 100_001 - cents}).status_code, 409)
        expect("an invalid order", WEB.post(url, json={"cents": -1}).status_code in (400, 422), True)
        with ThreadPoolExecutor(1) as thread, self.gate("customers"):
            placing = thread.submit(WEB.post, url, json={"cents": 7})
            self.wait_at_gate("customers", 1)
        self.orders[f"ann-{count + 1}"] = "ann", 7
        if (response := placing.result()).status_code == 202 and response.elapsed.total_seconds() > 5:
            return  # the machine is so slow that the shop has stopped waiting
        found = response.status_code, response.json() if response.status_code == 201 else response.text
        expect("the response to an order", found, (201, {"name": "ann", "orders": count + 1, "cents": cents + 7}))

    def handlers_overlap(self) -> None:
        with self.committing():
            pass
        self.wait_until_billed()
        expect("failed attempts", self.failed_attempts(), [])

    def workers_are_killed(self) -> None:
        with self.committing():  # the commits succeed afterwards, and nobody acks their messages
            for process in map(self.processes.pop, self.workers):
                process.kill()
                process.wait()
        self.start(*self.workers)

    def database_connections_are_cut(self) -> None:
        with self.committing():  # the commits succeed afterwards, and the workers see an error
            self.to_database.cut()

    def broker_connections_are_cut(self) -> None:
        with self.committing():  # the broker takes the messages back from handlers that are still running
            self.to_broker.cut()

    def sessions_are_terminated(self) -> None:
        with self.committing():  # the commits fail
            self.terminate_sessions()

    def password_is_rotated(self) -> None:
        """The workers get the new password only after each handler and the projector have tried the old one."""
        password, calls = self.change_password(), self.payments.calls
        self.terminate_sessions()
        # However long that takes, an order fails only once: after that, it snoozes.
        self.payments.is_up = lambda order: calls[order] == 1
        orders = self.publish_orders()
        self.wait("each order has failed", lambda: all(calls[order] > 1 for order in orders))
        before = self.to_database.refused_logins
        self.wait("the projector has been refused", lambda: self.to_database.refused_logins > before)
        self.distribute(password)
        self.payments.is_up = lambda order: True

    def shut_down(self) -> None:
        self.wait("the web server has recovered", lambda: status_of(f"{self.customers}/bob") == 200)
        count, cents = self.totals()["bob"]
        expect("a customer", WEB.get(f"{self.customers}/bob").json(), {"name": "bob", "orders": count, "cents": cents})
        for name in self.workers:
            self.processes[name].terminate()
            self.wait_for_exit(name)

    # What has to hold

    def verify(self) -> None:
        self.wait_until_billed()
        self.wait("the read model has caught up", self.read_model_has_caught_up)
        amounts = [(order, cents) for order, (_, cents) in self.orders.items()]
        expect_once("charges", self.payments.charged.items(), amounts)
        expect_once("invoices", self.db.execute("select order_id, cents from invoices"), amounts)
        receipts = [
            (receipt.payload["order"], receipt.payload["invoice"]) for receipt in self.broker.published("receipts")
        ]
        expect_once("receipts", receipts, self.db.execute("select order_id, id from invoices"))
        rows = self.db.execute("select name, orders, cents from customers")
        expect("the read model", {name: (count, cents) for name, count, cents in rows}, self.totals())

    def check(self) -> None:
        for name, process in self.processes.items():
            if process.poll() is not None:
                raise Failure(f"{name} has ended with the status {process.returncode}")
        expect("dead letters", [letter.fields.get("detail") for letter in self.client.dead_letters("billing")], [])

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        wait_until(what, condition, self.check)
        self.check()

    def wait_until_billed(self) -> None:
        def is_empty() -> bool:
            counts = self.client.call("GET", "/v1/channels/{name}", name="billing")["counts"]
            return not any(counts[state] for state in ("ready", "delayed", "inFlight", "retrying"))

        self.wait("each order is billed", lambda: self.payments.charged.keys() >= self.orders.keys() and is_empty())

    def wait_for_exit(self, name: str) -> None:
        wait_until(f"{name} has ended", lambda: self.processes[name].poll() is not None, lambda: None)
        expect(f"the status of {name}", self.processes.pop(name).returncode, 0)

    def read_model_has_caught_up(self) -> bool:
        point = self.client.call("GET", "/v1/streams/{name}/points/{point}", name="orders", point="customers")
        return bool(point["next"] == len(self.orders))

    def failed_attempts(self) -> list[str]:
        events = self.client.call("GET", "/v1/events", channel="billing", kind="message.retried", limit=1000)["events"]
        return [event["data"].get("detail", "") for event in events]

    def totals(self) -> dict[str, tuple[int, int]]:
        totals: dict[str, tuple[int, int]] = {}
        for customer, cents in self.orders.values():
            count, spent = totals.get(customer, (0, 0))
            totals[customer] = count + 1, spent + cents
        return totals

    # The means

    def publish_orders(self) -> list[str]:
        """Publishes more orders than there are handlers, in both versions."""
        messages: list[dict[str, Any]] = []
        for n in range(len(self.orders), len(self.orders) + HANDLERS + 4):
            order, customer, euros = f"order-{n}", CUSTOMERS[n % len(CUSTOMERS)], 1 + n % 7
            event = (
                {"type": "OrderPlaced.v1", "euros": euros}
                if n % 2
                else {"type": "OrderPlaced.v2", "cents": euros * 100}
            )
            messages.append({"routingKey": customer, "payload": {"order": order, **event}})
            self.orders[order] = customer, euros * 100
        self.client.call("POST", "/v1/channels/{name}/messages", {"messages": messages}, name="orders")
        return [message["payload"]["order"] for message in messages]

    @contextmanager
    def gate(self, table: str) -> Iterator[None]:
        """Holds back the commit of each transaction that has written to a table."""
        with psycopg.connect(self.broker.application_url) as keeper:
            keeper.execute(f"lock table {table}_gate in exclusive mode")
            yield

    def wait_at_gate(self, table: str, count: int) -> None:
        def have_arrived() -> bool:
            [[waiting]] = self.db.execute(WAITING, [f"{table}_gate"])
            return bool(waiting >= count)

        self.wait(f"{count} transactions are committing to {table}", have_arrived)

    @contextmanager
    def committing(self) -> Iterator[None]:
        """Publishes orders, and keeps all handlers and the projector in the middle of their commits."""
        with self.gate("invoices"), self.gate("customers"):
            self.publish_orders()
            self.wait_at_gate("invoices", HANDLERS)
            self.wait_at_gate("customers", 1)
            yield

    def terminate_sessions(self) -> None:
        sessions = [
            pid for [pid] in self.db.execute("select pid from pg_stat_activity where usename = %s", [self.role])
        ]
        self.db.execute("select pg_terminate_backend(pid) from unnest(%s::integer[]) pid", [sessions])
        left = "select from pg_stat_activity where pid = any (%s::integer[])"
        self.wait("the sessions have ended", lambda: not self.db.execute(left, [sessions]).rowcount)

    def change_password(self) -> str:
        password = secrets.token_hex()
        self.db.execute(f"alter role {self.role} password '{password}'")
        return password

    def distribute(self, password: str) -> None:
        file = self.work / "pgpass.new"
        file.touch(0o600)
        file.write_text(f"*:*:*:{self.role}:{password}\n")
        file.replace(self.environment["PGPASSFILE"])

    def start(self, *names: str) -> None:
        for name in names:
            command = ["sh", "-c", f"exec {self.commands[name]}"]
            self.processes[name] = subprocess.Popen(
                command, cwd=self.folder, env=self.environment, stdout=self.log, stderr=self.log
            )

    def clean_up(self) -> None:
        for name, process in self.processes.items():
            process.terminate() if name == "web" else process.kill()  # a web server has children to stop
        for process in self.processes.values():
            with suppress(subprocess.TimeoutExpired):
                process.wait(PATIENCE)
            process.kill()


def run_trial(folder: Path, environment: dict[str, str], isolation: str) -> None:
    with ExitStack() as stack:
        Trial(stack, folder, environment, isolation).run()
