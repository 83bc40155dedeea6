"""Runs one example shop while things break, and checks after each fault that every effect has happened exactly once.

A fault strikes at the worst moment, and at the same one on any machine: a deferred trigger holds eight handlers and the
projector inside their COMMIT. The trial knows only what docs/examples/README.md says of all shops. It runs on the last
release's shops too.
"""

import os
import secrets
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import IO, Any

import httpx
import leat
import psycopg
from leat.testing import Broker
from pages import Failure
from shop_network import Payments, Proxy, balance, reserve_port

HANDLERS = 8
PATIENCE = 120  # seconds; only a trial that fails waits this long
CUSTOMERS = "ann", "bob", "cy", "di", "ed", "flo"
DEFAULT_ATTEMPTS, DEFAULT_RETRY_SECONDS = 5, 15  # of a replication point
WRONG_PASSWORD = b"C28P01\0"  # the SQLSTATE in an error response of PostgreSQL
RIGHTS = "--allow", "publish,consume:orders", "--allow", "consume:billing", "--allow", "publish:bookings"
READERS = b"/billing/consume", b"/orders/subscribe"  # the requests of a worker that has started

GATES = """
create table invoices_gate ();
create table customers_gate ();
create function pass_gate() returns trigger language plpgsql security definer set lock_timeout = 0 as $$
begin
    assert current_setting('transaction_isolation') = current_setting('trial.isolation'),
        'the shop has chosen another isolation level';
    execute format('lock table public.%I in row share mode', tg_table_name || '_gate');
    return null;
end $$;
create constraint trigger gate after insert on invoices
    initially deferred for each row execute function pass_gate();
create constraint trigger gate after insert or update on customers
    initially deferred for each row execute function pass_gate()"""
WAITING = """select count(*) from pg_locks where not granted and relation = %s::regclass
    and database = (select oid from pg_database where datname = current_database())"""
PUBLISHER = (
    "select rolname from pg_roles where rolname like 'leat%publisher' and has_schema_privilege(oid, 'leat', 'usage')"
)


def wait_until(
    what: str, condition: Callable[[], object], check: Callable[[], None], patience: float = PATIENCE
) -> None:
    """Polls a condition. check raises if there is no point in waiting any longer."""
    began = time.monotonic()
    while not condition():
        check()
        if (waited := time.monotonic() - began) > patience:
            raise Failure(f"waited in vain until {what}")
        time.sleep(min(0.05 + waited / 5, 1))  # on a busy machine, frequent polls would add to the load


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


def create_user(broker: str, token: str, *arguments: str) -> str:
    """Returns the new user's token."""
    environment = os.environ | {"LEAT_URL": broker, "LEAT_TOKEN": token}
    command = ["leat", "user", "create", *arguments, "--token"]
    return subprocess.check_output(command, env=environment, text=True).strip()


WEB = httpx.Client(timeout=PATIENCE, trust_env=False, headers={"Connection": "close"})


class Instance:
    """The processes of a Procfile, with a port and a proxy to the broker of their own."""

    def __init__(
        self, stack: ExitStack, folder: Path, environment: dict[str, str], brokers: list[str], log: IO[str]
    ) -> None:
        self.folder, self.log, port = folder, log, reserve_port(stack)
        self.to_broker, url = balance(stack, brokers, *READERS)
        self.customers = f"http://127.0.0.1:{port}/customers"
        self.environment = environment | {"PORT": str(port), "LEAT_URL": url}
        self.commands = dict(line.split(": ", 1) for line in (folder / "Procfile").read_text().splitlines())
        self.workers = [name for name in self.commands if name not in ("release", "web")]
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        stack.callback(self.clean_up)

    def launch(self, name: str) -> subprocess.Popen[bytes]:
        command = ["sh", "-c", f"exec {self.commands[name]}"]
        return subprocess.Popen(command, cwd=self.folder, env=self.environment, stdout=self.log, stderr=self.log)

    def start(self) -> None:
        self.to_broker.seen.clear()
        self.processes = {name: self.launch(name) for name in ("web", *self.workers)}

    def is_ready(self) -> bool:
        return self.to_broker.seen == set(READERS) and status_of(f"{self.customers}/nobody") == 404

    def kill_workers(self) -> None:
        for process in map(self.processes.pop, self.workers):
            process.kill()
            process.wait()

    def terminate(self) -> None:
        for process in self.processes.values():
            process.terminate()

    def wait_for_exit(self) -> None:
        running = self.processes.values()
        wait_until("the processes have ended", lambda: all(p.poll() is not None for p in running), lambda: None)
        for name in self.processes.keys() & self.workers:
            expect(f"the status of {name}", self.processes[name].returncode, 0)
        self.processes.clear()

    def check(self) -> None:
        for name, process in self.processes.items():
            if process.poll() is not None:
                raise Failure(f"{name} has ended with the status {process.returncode}")

    def clean_up(self) -> None:
        for name, process in self.processes.items():
            process.terminate() if name == "web" else process.kill()  # a web server has children to stop
        for process in self.processes.values():
            with suppress(subprocess.TimeoutExpired):
                process.wait(PATIENCE)
            process.kill()


class Trial:
    """A shop with a broker, a database and a database role of its own. The stack removes them."""

    def __init__(self, stack: ExitStack, folder: Path, environment: dict[str, str], released: bool) -> None:
        self.released = released
        """a shop of 1.15.0 passes no token, books nothing, and snoozes an order at a server error instead of at 429"""
        self.work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        log = stack.enter_context((self.work / "log").open("a"))
        self.broker = stack.enter_context(Broker(folder / "leat.yml"))
        admin = create_user(self.broker.url, "", "trial", "--role", "admin") if not released else ""
        token = create_user(self.broker.url, admin, "shop", *RIGHTS) if not released else ""
        self.client = stack.enter_context(leat.Client(self.broker.url, token=admin))
        self.db = stack.enter_context(psycopg.connect(self.broker.database_url, autocommit=True))
        self.payments = stack.enter_context(closing(Payments()))
        self.payments.status_when_down = self.busy = 503 if released else 429
        self.to_database = stack.enter_context(closing(Proxy([self.db.info.port], WRONG_PASSWORD)))
        self.role = f"shop_{self.db.info.dbname}"
        environment = environment | {
            "DATABASE_URL": f"postgresql://{self.role}@127.0.0.1:{self.to_database.port}/{self.db.info.dbname}",
            "LEAT_TOKEN": token,
            "PGPASSFILE": str(self.work / "pgpass"),
            "PAYMENTS_URL": self.payments.url,
        }
        self.instances = [Instance(stack, folder, environment, [self.broker.url], log) for _ in range(2)]
        self.orders: dict[str, tuple[str, int]] = {}
        """the customer and the cents of each order so far"""

    def run(self) -> None:
        steps = (
            self.deploy,  # one instance, under serializable
            self.payments_are_busy,
            self.handlers_overlap,
            self.sessions_are_terminated,
            self.dependencies_fail,
            self.first_instance_is_stopped,
            self.workers_are_killed,
            self.password_is_rotated,  # from here on, read committed
            self.partitions_are_doubled,
            self.database_connections_are_cut,
            self.broker_connections_are_cut,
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
            grant create on database {self.db.info.dbname} to {self.role};
            grant create on schema public to {self.role}""")
        self.set_isolation("serializable")
        self.distribute(self.change_password())
        self.limit_backoff("200ms")
        expect("the status of release", self.instances[0].launch("release").wait(), 0)
        self.db.execute(GATES)
        self.start(self.instances[0])
        beside = "select tablename from pg_tables where schemaname = 'public' and tablename like 'leat%'"
        expect("tables that a migration tool would drop", self.db.execute(beside).fetchall(), [])

    def payments_are_busy(self) -> None:
        self.payments.is_up = lambda order: False
        self.publish_orders()
        self.wait("the read model has caught up", self.read_model_has_caught_up)
        self.place_order(self.instances[0])
        self.wait("each order has been turned away", lambda: self.payments.calls.keys() == self.orders.keys())
        self.payments.is_up = lambda order: True
        self.wait_until_billed()
        expect("failed attempts", self.failed_attempts(), [])

    def place_order(self, instance: Instance) -> None:
        """Uses the command, while the read model lags behind."""
        url, (count, cents) = f"{instance.customers}/ann/orders", self.totals()["ann"]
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

    def sessions_are_terminated(self) -> None:
        with self.committing():  # the commits fail
            self.terminate_sessions()

    def dependencies_fail(self) -> None:
        """Each attempt counts here, because a worker snoozes only while the payment service is busy."""
        self.limit_backoff("3s")
        self.payments.is_up, self.payments.status_when_down = lambda order: False, 401
        self.db.execute("alter table customers add constraint outage check (false) not valid")
        orders = self.publish_orders(2)

        def attempts() -> int:
            return min(self.failures_of_point(), *(self.payments.calls[order] for order in orders))

        self.wait("the outage has begun", attempts)
        self.instances[1].start()  # only now, so that the first instance has the active projector
        time.sleep(DEFAULT_RETRY_SECONDS)
        self.wait("the default attempts are used up", lambda: attempts() > DEFAULT_ATTEMPTS)
        self.db.execute("alter table customers drop constraint outage")
        self.payments.is_up, self.payments.status_when_down = lambda order: True, self.busy
        self.limit_backoff("200ms")
        self.wait("the second instance is ready", self.instances[1].is_ready)

    def first_instance_is_stopped(self) -> None:
        """Begins to replace the instances one by one. The second one has to take over."""
        failed = self.failed_attempts()
        with self.committing():
            self.instances[0].terminate()
        self.instances[0].wait_for_exit()
        self.publish_orders(len(CUSTOMERS))
        self.wait_until_billed()
        expect("failed attempts", self.failed_attempts(), failed)

    def workers_are_killed(self) -> None:
        """Starts the first instance again, and then replaces the second, whose workers crash."""
        *others, last = self.instances
        with self.committing():  # the commits succeed afterwards, and nobody acks their messages
            for other in others:  # only now, so that the last instance has all the work
                self.start(other)
            last.kill_workers()
        last.terminate()
        last.wait_for_exit()
        if others:
            self.verify()
        self.start(last)

    def password_is_rotated(self) -> None:
        """The workers get the new password only after each handler and the projector have tried the old one."""
        password, calls = self.change_password(), self.payments.calls
        self.set_isolation("read committed")
        self.terminate_sessions()
        # However long that takes, an order fails only once: after that, it snoozes.
        self.payments.is_up = lambda order: calls[order] == 1
        orders = self.publish_orders()
        self.wait("each order has failed", lambda: all(calls[order] > 1 for order in orders))
        self.to_database.seen.clear()
        self.wait("the projector has been refused", lambda: self.to_database.seen)
        self.distribute(password)
        self.payments.is_up = lambda order: True

    def partitions_are_doubled(self) -> None:
        for partitions in 2, 4:
            with self.committing():  # a new partition's first messages are still in its parent's transaction
                self.point("PATCH", {"partitions": partitions})
                self.publish_orders(len(CUSTOMERS))
            self.verify()
            self.wait("both projectors have partitions", lambda: len(self.point()["members"]) == 2)
            expect("the number of partitions", len(self.point()["partitions"]), partitions)
        self.place_order(self.instances[1])

    def database_connections_are_cut(self) -> None:
        with self.committing():  # the commits succeed afterwards, and the workers see an error
            self.to_database.cut()

    def broker_connections_are_cut(self) -> None:
        with self.committing():  # the broker takes the messages back from handlers that are still running
            for instance in self.instances:
                instance.to_broker.cut()

    def shut_down(self) -> None:
        count, cents = self.totals()["bob"]
        for instance in self.instances:
            self.wait("the web server has recovered", instance.is_ready)
            bob = WEB.get(f"{instance.customers}/bob").json()
            expect("a customer", bob, {"name": "bob", "orders": count, "cents": cents})
            instance.terminate()
            instance.wait_for_exit()

    # What has to hold

    def verify(self) -> None:
        self.wait_until_billed()
        self.wait("the read model has caught up", self.read_model_has_caught_up)
        amounts = [(order, cents) for order, (_, cents) in self.orders.items()]
        expect_once("charges", self.payments.charged.items(), amounts)
        expect_once("invoices", self.db.execute("select order_id, cents from invoices"), amounts)
        if not self.released:
            expect_once("bookings", (booking["order"] for booking in self.published("bookings")), self.orders.keys())
        receipts = [(receipt["order"], receipt["invoice"]) for receipt in self.published("receipts")]
        expect_once("receipts", receipts, self.db.execute("select order_id, id from invoices"))
        rows = self.db.execute("select name, orders, cents from customers")
        expect("the read model", {name: (count, cents) for name, count, cents in rows}, self.totals())

    def check(self) -> None:
        for instance in self.instances:
            instance.check()
        expect("dead letters", [letter.fields.get("detail") for letter in self.client.dead_letters("billing")], [])

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        wait_until(what, condition, self.check)
        self.check()

    def wait_until_billed(self) -> None:
        def is_empty() -> bool:
            counts = self.client.call("GET", "/v1/channels/{name}", name="billing")["counts"]
            return not any(counts[state] for state in ("ready", "delayed", "inFlight", "retrying"))

        self.wait("each order is billed", lambda: self.payments.charged.keys() >= self.orders.keys() and is_empty())

    def read_model_has_caught_up(self) -> bool:
        return bool(self.point()["next"] == len(self.orders))

    def published(self, queue: str) -> list[Any]:
        events = self.client.call("GET", "/v1/events", channel=queue, kind="message.published", limit=1000)["events"]
        return [event["payload"] for event in events]

    def failures_of_point(self) -> int:
        events = self.client.call("GET", "/v1/events", channel="orders", kind="point.altered", limit=1000)["events"]
        return sum("outcome" in event["data"] for event in events)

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

    def start(self, instance: Instance) -> None:
        instance.start()
        self.wait("the instance is ready", instance.is_ready)

    def point(self, method: str = "GET", body: object = None) -> Any:
        return self.client.call(method, "/v1/streams/{name}/points/{point}", body, name="orders", point="customers")

    def limit_backoff(self, delay: str) -> None:
        """Saves time. The number of attempts stays as leat.yml declares it, so the shop has it harder than in real use."""
        self.client.call("PATCH", "/v1/channels/{name}", {"policy": {"retry": {"maxDelay": delay}}}, name="billing")
        self.point("PATCH", {"retry": {"maxDelay": delay}})

    def set_isolation(self, level: str) -> None:
        """Applies to new sessions."""
        self.db.execute(f"""alter role {self.role} set default_transaction_isolation = '{level}';
            alter role {self.role} set trial.isolation = '{level}'""")

    def publish_orders(self, count: int = HANDLERS + 2) -> list[str]:
        """Publishes orders in both versions, by default more than an instance has handlers."""
        messages: list[dict[str, Any]] = []
        for n in range(len(self.orders), len(self.orders) + count):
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
        with psycopg.connect(self.broker.database_url) as keeper:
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
        file.replace(self.work / "pgpass")


def run_trial(folder: Path, environment: dict[str, str], released: bool = False) -> None:
    with ExitStack() as stack:
        Trial(stack, folder, environment, released).run()
