"""The Django shop in the manual's deployment, set up with the commands of its pages, on a clock that can skip ahead.

As in the deployment guide, the PostgreSQL server is that of a development broker. It has all databases of the trial,
so their clocks skip together. The brokers and the shop keep the real time.
"""

import json
import mmap
import os
import ssl
import subprocess
import sys
from collections.abc import Callable, Container
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import leat
import psycopg
from pages import Failure, Step, quote
from shop_network import Payments, balance
from shop_trial import Instance, expect, status_of, wait_until
from terminal import Broker, Terminal, send

HOUR = 3600
PATIENCE = 300  # seconds. Retention runs once a minute, and an outbox is silent after a minute without an outage
GUIDE, OUTBOX = "operations/deployment.md", "guides/outbox.md"
SERVING = "select count(*) from leat.brokers b where leat_core.is_serving(b)"
SHOP_DATABASE = """psql "$ADMIN" -v ON_ERROR_STOP=1 <<END
create role sales_owner login password 'third-secret';
create role shop login password 'fourth-secret';
create role forwarder login password 'fifth-secret';
create database sales owner sales_owner;
grant create on database sales to shop;
\\connect sales
grant create on schema public to shop;
END
"""


class Shell:
    """A terminal beside the brokers. Its programs end with the stack."""

    def __init__(self, stack: ExitStack, machine: Broker, name: str) -> None:
        self.machine, self.terminal = machine, Terminal(machine, name)
        stack.callback(self.close)

    def close(self) -> None:
        self.terminal.close()
        wait_until("its programs have ended", lambda: not send(self.terminal.shell.pid, 0), lambda: None)

    def run(self, script: str, may_exit_with: Container[int] = ()) -> str:
        """Returns what a script has printed. Only a single command may exit with another status than 0."""
        try:
            if not may_exit_with:
                self.terminal.run(Step(0, script), script)
            elif (status := self.terminal.status_of(script)) not in may_exit_with:
                raise Failure(f"exited with {status}")
        except Failure as failure:
            raise Failure(f"{failure}\n{script}\n--- printed:\n{self.terminal.printed()}") from None
        if os.environ.get("VERBOSE"):
            print(f"$ {script.strip()}\n{self.terminal.printed()}", flush=True)
        return self.terminal.printed().strip()

    def follow(self, page: str, text: str, changes: dict[str, str] | None = None) -> str:
        """Runs the block of a page that has a text."""
        return self.run(self.machine.local(quote(page, text, changes, whole_block=True)))


class Deployment:
    """The stack stops and removes everything."""

    def __init__(self, stack: ExitStack, program: Path, folder: Path, environment: dict[str, str]) -> None:
        machine = Broker(stack, program)
        self.stack, self.data, self.server_log = stack, machine.work / "data", machine.log
        machine.env["PATH"] = f"{machine.work}/bin:{machine.env['PATH']}"
        self.clock = self.start_server(machine)
        self.hosts = Shell(stack, machine, "hosts")
        """runs the brokers, and has their settings in its variables"""
        self.operator = Shell(stack, machine, "operator")
        self.brokers = [machine.local(f"https://localhost:{port}") for port in (8443, 8444)]
        self.start_brokers()
        self.start_outbox(folder)
        self.payments = stack.enter_context(closing(Payments()))
        self.start_shop(folder, environment)

    def start_server(self, machine: Broker) -> memoryview:
        """Returns the server's clock, whose only element is the number of seconds by which it is ahead."""
        library, clock = machine.work / "clock.so", machine.work / "clock"
        subprocess.check_call(["cc", "-O2", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("clock.c")])
        clock.write_bytes(bytes(8))
        library.chmod(0o755)  # PostgreSQL may run as another user
        clock.chmod(0o644)
        environment = machine.env
        machine.env = environment | {"LD_PRELOAD": str(library), "CLOCK_FILE": str(clock)}
        machine.start()
        machine.env = environment
        with clock.open("r+b") as file:
            return memoryview(mmap.mmap(file.fileno(), 0)).cast("q")

    def start_brokers(self) -> None:
        hosts = self.hosts
        hosts.follow(GUIDE, "ADMIN=$(")
        hosts.follow(GUIDE, "create role team_owner")
        hosts.follow(GUIDE, "openssl req")
        hosts.run(quote("guides/audit.md", "signing-key create", {"FILE": "data/team.key"}))
        serve = quote("operations/archives.md", "serve --archive", {"s3://acme-audit/leat": "data/archive"})
        self.serve = {"bin/leat serve": f"{serve} --signing-key data/team.key"}
        """adds the archive, retention and signing to the guide's commands"""
        hosts.follow(GUIDE, "ONE=$!", self.serve)

        url = balance(self.stack, self.brokers)[1]
        self.operator.run(f"export LEAT_URL={url} LEAT_CA_FILE=data/leat.pem LEAT_TOKEN_FILE=data/admin.token")
        self.operator.run(hosts.run("declare -p ADMIN OWNER SERVER"))
        self.server = self.operator.run('echo "$SERVER"')
        self.team = self.connect(self.operator.run('echo "$OWNER"'))
        token = (self.data / "admin.token").read_text().strip()
        trust = ssl.create_default_context(cafile=self.data / "leat.pem")
        self.client = self.stack.enter_context(leat.Client(url, token=token, ssl=trust))

    def replace_broker(self, variable: str, port: int, signal: str) -> None:
        """Follows the rolling restart. The variable has the ID of the broker that has this port in the guide."""
        hosts = self.hosts
        hosts.run(f"kill -{signal} ${variable}")
        hosts.run(f"wait ${variable}", may_exit_with=(0 if signal == "TERM" else 137,))
        hosts.run(hosts.machine.local(quote(GUIDE, f"--listen 0.0.0.0:{port}", self.serve | {"2>": "2>>"})))
        hosts.run(f"{variable}=$!")
        hosts.run(hosts.machine.local(quote(GUIDE, "--url …", {"…": f"https://localhost:{port}"})))

    def start_outbox(self, folder: Path) -> None:
        operator = self.operator
        operator.run(f"leat config apply {folder}/leat.yml")
        operator.run(SHOP_DATABASE)
        operator.run(f"SALES={self.sales_url('sales_owner:third-secret')}")
        operator.run('leat outbox sql | psql "$SALES" -v ON_ERROR_STOP=1')
        grants = quote(OUTBOX, "grant usage on schema leat", whole_block=True)
        operator.run(f'psql "$SALES" -v ON_ERROR_STOP=1 <<END\n{grants}END')
        names = {"create shop": "create forwarder", "checkouts": "receipts", "carts": "billing"}
        operator.run(f"FORWARDER_TOKEN=$({quote(OUTBOX, 'leat user create', names)})")
        operator.run(f"export LEAT_OUTBOX_FROM={self.sales_url('forwarder:fifth-secret')}")
        self.start_forwarder(quote(OUTBOX, "bin/leat outbox run"))

    def start_forwarder(self, command: str) -> None:
        self.operator.run(f"LEAT_TOKEN=$FORWARDER_TOKEN {command} 2>>data/forwarder.log &\nFORWARDER=$!")

    def start_shop(self, folder: Path, environment: dict[str, str]) -> None:
        settings = {
            "DATABASE_URL": self.sales_url("shop:fourth-secret"),
            "LEAT_TOKEN": self.operator.run(quote("examples/README.md", "leat user create")),
            "PAYMENTS_URL": self.payments.url,
            "SSL_CERT_FILE": str(self.data / "leat.pem"),
        }
        log = self.stack.enter_context((self.data / "shop.log").open("a"))
        self.instances = [
            Instance(self.stack, folder, environment | settings, brokers, log)
            for brokers in (self.brokers, self.brokers[::-1])
        ]
        expect("the status of release", self.instances[0].launch("release").wait(), 0)
        self.shop = self.connect(settings["DATABASE_URL"])
        self.outbox = self.connect(self.sales_url("sales_owner:third-secret"))
        variables = " ".join(f"{name}={value}" for name, value in settings.items())
        self.manage = f"{variables} {sys.executable} -B {folder}/manage.py"
        """runs a management command of the shop"""
        for queue in "bookings", "receipts":  # other services, which note what they get
            self.operator.run(f"TOKEN=$(leat user create {queue} --allow consume:{queue} --token)")
            self.operator.run(f"LEAT_TOKEN=$TOKEN leat consume {queue} -o json >data/{queue} 2>data/{queue}.log &")
        for instance in self.instances:
            self.start(instance)

    def sales_url(self, login: str) -> str:
        return f"postgres://{login}@{self.server}/sales"

    def connect(self, url: str) -> psycopg.Connection[Any]:
        return self.stack.enter_context(psycopg.connect(url, autocommit=True))

    def start(self, instance: Instance) -> None:
        instance.start()
        running = sum("billing" in other.processes for other in self.instances)
        self.wait("the web server responds", lambda: status_of(f"{instance.customers}/nobody") == 404, instance.check)
        self.wait("billing has connected", lambda: self.counts("billing")["consumers"] == running, instance.check)

    def wait(self, what: str, condition: Callable[[], object], check: Callable[[], None]) -> None:
        wait_until(what, condition, check, PATIENCE)

    @property
    def ahead(self) -> int:
        """The seconds that the clock has skipped."""
        return self.clock[0]

    def brokers_are_serving(self) -> bool:
        [[serving]] = self.team.execute(SERVING)
        return bool(serving == len(self.brokers))

    def counts(self, queue: str) -> dict[str, int]:
        return dict(self.client.call("GET", "/v1/channels/{name}", name=queue)["counts"])

    def point(self) -> Any:
        return self.client.call("GET", "/v1/streams/{name}/points/{point}", name="orders", point="customers")

    def received(self, queue: str) -> dict[int, Any]:
        """Returns the payloads that a queue's consumer has got, by message. It may get one again after a crash."""
        *lines, _ = (self.data / queue).read_text().split("\n")
        return {message["messageId"]: message["payload"] for message in map(json.loads, lines)}

    def logs(self) -> str:
        """Returns the last lines of each program, apart from those that are only information."""
        tails = []
        for log in self.server_log, *sorted(self.data.glob("*.log")):
            lines = [line for line in log.read_text(errors="replace").splitlines() if '"level":"INFO"' not in line]
            tails += [f"--- {log.name}", *(line[:300] for line in lines[-10:])]
        return "\n".join(tails)
