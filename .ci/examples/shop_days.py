"""Takes the Django shop through its first ten days in the manual's deployment, with nine incidents.

The operator runs only commands that are quoted from the manual, or that the doctor has advised. If the trial fails,
correct the product or the manual: the trial sets nothing that a reader would not set.
"""

import json
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
from pages import Failure, quote
from shop_business import Business
from shop_deployment import HOUR, Deployment
from shop_trial import WAITING, expect

INCIDENTS = range(1, 10)
DAY = 24 * HOUR
AUDIT, BACKUP = "guides/audit.md", "operations/backup.md"
ERASED = "erika"

# Each bad release has another line in the projector.
ADDITION = "customer.cents += event.payload.cents"
OVERFLOWING = "customer.cents += int.from_bytes(event.payload.cents.to_bytes(2))"
CORRUPTING = "customer.cents += event.payload.cents // 2 * 2"

Release = Callable[[str, str], Path]
"""Returns a copy of the shop whose workers have the second text in place of the first."""


@dataclass
class Finding:
    """A line of the doctor that is not ok, or that has advice."""

    check: str
    detail: str
    advice: str

    @property
    def command(self) -> str:
        return self.advice.partition(" -- ")[0]


class Days:
    def __init__(self, site: Deployment, release: Release, incidents: set[int]) -> None:
        self.site, self.release, self.incidents = site, release, incidents
        self.operator, self.payments = site.operator, site.payments
        self.folder = site.instances[0].folder
        self.business = Business(site)
        self.wait = self.business.wait
        self.last_night: list[str] = []
        """the broker's state at the last backup"""

    def calendar(self) -> list[tuple[int, set[int], Callable[[], None]]]:
        """Returns each step with its day, and the incidents that need it. Day 11 is the night after the tenth."""
        return [
            (1, {7, 8}, self.auditor_keeps_a_checkpoint),
            (1, {1}, self.payments_fail_for_three_hours),
            (2, {2}, self.forwarder_dies),
            (3, {2}, self.forwarder_is_started_again),
            (3, {7, 8}, self.first_partition_ends),
            (3, {3}, self.processes_are_replaced),
            (3, {4}, self.event_is_poison),
            (4, {5}, self.payments_are_refused_for_a_day),
            (5, {6}, self.keys_are_corrupted_and_rebuilt),
            (7, {9}, self.backup_is_restored),
            (8, {5}, self.dead_letters_are_recovered),
            (10, {7, 8}, self.first_day_leaves_the_log),
            (10, {7}, self.customer_is_erased),
            (10, {8}, self.auditor_asks),
            (11, {9}, self.backup_is_restored),
        ]

    def run(self) -> None:
        steps = [(day, step) for day, incidents, step in self.calendar() if incidents & self.incidents]
        self.take(1, self.shop_opens)
        for day in range(1, steps[-1][0] + 1):
            today = [step for when, step in steps if when == day]
            if day > 1 and (today or self.incidents == set(INCIDENTS)):
                self.take(day, self.nightly_job, skip_to=(day - 1) * DAY)
            for step in today:
                self.take(day, step)
        self.take(day, self.all_is_well)

    def take(self, day: int, step: Callable[[], None], skip_to: int = 0) -> None:
        name, began = step.__name__.replace("_", " "), time.monotonic()
        try:
            if skip_to:
                self.business.skip(skip_to - self.site.ahead)
            step()
        except Exception as failure:
            raise Failure(f"day {day}, {name}: {failure}\n{self.site.logs()}") from failure
        print(f"day {day}, {name} ({time.monotonic() - began:.0f}s)", flush=True)

    # Every day

    def shop_opens(self) -> None:
        self.business.await_orders(len(self.business.regulars))
        self.all_is_well()

    def nightly_job(self) -> None:
        """Recalls the orders that have no receipt, and backs up the broker."""
        self.business.await_orders(1)
        recall = quote("guides/recall.md", "--field missing.messageId", {"bills": "billing"})
        self.operator.run(recall, may_exit_with=(0, 5))  # 5: some orders are undecided
        with self.business.paused():  # so that the trial knows the state in the backup
            self.wait("each order is handled", self.business.has_no_work)
            self.last_night = self.state("")
            self.operator.follow(BACKUP, "DATABASE=$OWNER")
        self.operator.run("cp data/team.key data/keys/signing.key")

    def all_is_well(self) -> None:
        self.business.verify()
        expected = ["clock"] * bool(self.site.ahead) + ["queues"] * bool(self.business.dead)
        self.await_doctor(f"reports only {expected}", lambda findings: [f.check for f in findings] == expected)
        for target in "bookings", "receipts":
            channels = {"book-orders": "billing", "book-invoices": target}
            self.operator.run(quote("guides/reconcile.md", "bin/leat reconcile", channels), may_exit_with=(0, 5))

    # 1

    def payments_fail_for_three_hours(self) -> None:
        self.payments.is_up, self.payments.status_when_down = lambda order: False, 503
        self.business.await_orders(3)
        for _ in range(6):
            self.business.skip(HOUR // 2)
        finding = self.diagnosis("queues", "billing", "503 Service Unavailable")
        self.follow_advice(finding, "HTTPStatusError")
        self.repair_payments(finding)
        self.all_is_well()

    def repair_payments(self, finding: Finding) -> None:
        self.payments.is_up = lambda order: True
        if not (retry := re.search(r"leat retry \S+", finding.advice)):
            raise Failure(f"the doctor does not say how to end the backoff: {finding}")
        self.wait("the last attempts have failed", lambda: self.business.have_none("inFlight"))
        self.operator.run(retry[0])

    # 2

    def forwarder_dies(self) -> None:
        self.operator.run("kill -9 $FORWARDER")
        self.business.await_orders(3)

    def forwarder_is_started_again(self) -> None:
        finding = self.diagnosis("outboxes", "no forwarder of outbox shop")
        self.site.start_forwarder(finding.command)
        self.all_is_well()

    # 3

    def processes_are_replaced(self) -> None:
        site, (first, second) = self.site, self.site.instances
        first.terminate()
        first.wait_for_exit()
        with self.handlers_at_work():  # all of them in the second instance
            site.start(first)
            second.kill_workers()
        second.terminate()
        second.wait_for_exit()
        site.start(second)
        self.business.await_orders(2)
        site.replace_broker("ONE", 8443, "TERM")
        self.business.await_orders(2)
        with self.handlers_at_work():  # all clients have moved to the second broker
            site.replace_broker("TWO", 8444, "KILL")
        self.business.await_orders(2)
        self.all_is_well()

    @contextmanager
    def handlers_at_work(self) -> Iterator[None]:
        """Stops two handlers that have booked and charged their orders, before they write the invoices."""
        with psycopg.connect(self.site.instances[0].environment["DATABASE_URL"]) as keeper:
            keeper.execute("lock table invoices in exclusive mode")
            self.wait("two handlers wait", lambda: next(self.site.shop.execute(WAITING, ["invoices"]))[0] >= 2)
            yield

    # 4

    def event_is_poison(self) -> None:
        """The point does not stop, because its twenty attempts take hours by the projector's own clock."""
        self.deploy_projector(self.release(ADDITION, OVERFLOWING))
        self.business.order("max", self.site.instances[0])
        self.wait("the projector has failed", lambda: "retrying" in self.site.point())
        self.business.await_orders(2)
        self.business.skip(2 * HOUR)
        finding = self.diagnosis("readers", "point customers of stream orders", "OverflowError")
        self.follow_advice(finding, "OverflowError")
        self.deploy_projector(self.folder)
        self.all_is_well()

    def deploy_projector(self, release: Path) -> None:
        for instance in self.site.instances:
            old, instance.folder = instance.processes["projector"], release
            instance.processes["projector"] = instance.launch("projector")
            old.terminate()
            old.wait()

    # 5

    def payments_are_refused_for_a_day(self) -> None:
        calls = self.payments.calls
        self.payments.is_up, self.payments.status_when_down = lambda order: False, 401
        self.wait("three orders are refused", lambda: len(calls.keys() - self.payments.charged.keys()) >= 3)
        first_orders = calls.keys() - self.payments.charged.keys()

        def are_tried_again(before: Counter[str]) -> bool:
            return all(calls[order] > before[order] for order in first_orders - self.dead_orders())

        while first_orders - self.dead_orders():
            tried_again = partial(are_tried_again, calls.copy())
            self.business.skip(HOUR)  # the longest backoff
            self.wait("they are tried again", tried_again)
        self.repair_payments(self.diagnosis("queues", "billing", "401 Unauthorized"))
        with self.business.paused():
            self.business.settle()
        self.business.dead = self.dead_orders()
        self.all_is_well()

    def dead_orders(self) -> set[str]:
        return {letter.payload["order"] for letter in self.site.client.dead_letters("billing")}

    def dead_letters_are_recovered(self) -> None:
        finding = self.diagnosis("queues", f"billing still has {len(self.business.dead)} dead letters")
        self.follow_advice(finding, "401 Unauthorized")
        selection = {"letters --detail 'mailbox unknown'": "billing --all"}
        self.operator.run(quote("guides/retries.md", "dead-letters recover letters", selection))
        self.business.dead = set()
        self.all_is_well()

    # 6

    def keys_are_corrupted_and_rebuilt(self) -> None:
        business = self.business
        self.deploy_projector(self.release(ADDITION, CORRUPTING))
        business.await_orders(len(business.regulars))
        with business.paused():
            business.settle()
            expect("the corrupted customers", business.wrong_customers(), {"ann", "cy", "erika"})
        self.deploy_projector(self.folder)
        self.rebuild(quote("guides/read-models.md", "--field routingKey", {"sales": "orders"}).partition(" | ")[0])
        self.all_is_well()

    def rebuild(self, list_keys: str) -> None:
        command = quote("examples/django/README.md", "rebuild_customers", {"python manage.py": self.site.manage})
        self.operator.run(f"{list_keys} | {command}")

    # 7 and 8

    def auditor_keeps_a_checkpoint(self) -> None:
        self.operator.run("AUDITOR=$(leat user create audit --role auditor --token)")
        self.operator.run("leat log seal")
        with self.auditor():
            self.operator.follow(AUDIT, "bin/leat log key")

    @contextmanager
    def auditor(self) -> Iterator[None]:
        self.operator.run("export LEAT_TOKEN=$AUDITOR")
        yield
        self.operator.run("unset LEAT_TOKEN")

    def first_partition_ends(self) -> None:
        """The brokers look for that every ten seconds, in which the trial would skip days."""
        self.wait("it has ended", lambda: self.site.client.call("GET", "/v1/log")["partitions"][0]["settled"])

    def first_receipts(self) -> dict[str, int]:
        received = self.site.received("receipts").items()
        return {receipt["order"]: id for id, receipt in received if receipt["order"] in ("ann-1", f"{ERASED}-1")}

    def first_day_leaves_the_log(self) -> None:
        in_log = "select from leat.events where position = any (%s)", [list(self.first_receipts().values())]
        self.wait("retention has dropped its receipts", lambda: not self.site.team.execute(*in_log).rowcount)

    def customer_is_erased(self) -> None:
        with self.business.paused():
            self.business.regulars.remove(ERASED)
            self.business.settle()
        search = f"leat find --text {ERASED}"
        searches = search, f"{search} --archive data/archive"
        for command in searches:
            self.operator.run(f"{command} --limit 1", may_exit_with=(0,))
        names = {"customer-4713": f"{ERASED} --with-effects"}
        self.operator.run(quote("guides/erase.md", "--key customer-4713 --archive", names))
        self.rebuild(f"echo {ERASED}")
        self.business.erased.add(ERASED)
        for command in searches:
            self.operator.run(command, may_exit_with=(4,))  # nothing found
        self.all_is_well()

    def auditor_asks(self) -> None:
        receipt = self.first_receipts()["ann-1"]
        with self.auditor():
            find = quote(AUDIT, "find transfers", {"transfers --payload amount=900": "receipts --payload order=ann-1"})
            expect("the receipt", self.operator.run(f"{find} --field messageId"), str(receipt))
            self.operator.run(f"TRANSFER={receipt}")
            verdict = self.operator.follow(AUDIT, "--proof data/proof.json")
        expect("the proof is valid", f"the proof of message {receipt} is valid" in verdict, True)
        self.operator.run(quote(AUDIT, "verify --archive data", {"data/evidence": "data/archive"}))
        self.operator.run(quote(AUDIT, "verify --chain --key data"))

    # 9

    def backup_is_restored(self) -> None:
        operator = self.operator
        self.business.await_orders(1)
        operator.run('RESTORED="$ADMIN&dbname=restored" ROLE=team_owner')
        operator.follow(BACKUP, "pg_restore --exit-on-error")
        operator.follow(BACKUP, "serve --copy")
        checks = operator.follow(BACKUP, "bin/leat verify --url")
        expect("the drill's checks", "the queue views match the log" in checks, True)
        expect("the restored state", self.state(operator.machine.local("--url http://127.0.0.1:8445")), self.last_night)
        expect("production has the same state", self.state("") == self.last_night, False)
        operator.follow(BACKUP, "drop database restored")
        self.all_is_well()

    def state(self, broker: str) -> list[str]:
        return [
            self.operator.run(f"leat {question} {broker}")
            for question in (
                "key list orders --field version",
                "point show orders customers --field next",
                "dead-letters list billing --field messageId",
                "find bookings --all --since 36h --field messageId",
            )
        ]

    # The doctor

    def await_doctor(self, what: str, condition: Callable[[list[Finding]], object]) -> list[Finding]:
        """Some findings rest on statistics, which lag a little."""
        findings: list[Finding] = []

        def examine() -> object:
            report = self.operator.run("leat doctor -o json", may_exit_with=(0, 1)).splitlines()[0]
            checks: list[dict[str, Any]] = json.loads(report)["checks"]
            notable = [c for c in checks if not c["ok"] or "mend" in c or "alert" in c]
            findings[:] = [Finding(c["name"], c.get("detail", ""), c.get("mend", "")) for c in notable]
            return condition(findings)

        try:
            self.wait(f"the doctor {what}", examine)
        except Failure as failure:
            raise Failure(f"{failure}\n--- the doctor's findings:\n" + "\n".join(map(str, findings))) from None
        return findings

    def diagnosis(self, check: str, *texts: str) -> Finding:
        def fits(finding: Finding) -> bool:
            return finding.check == check and all(text in finding.detail for text in texts)

        return next(filter(fits, self.await_doctor(f"names {texts}", lambda findings: any(map(fits, findings)))))

    def follow_advice(self, finding: Finding, cause: str) -> None:
        if cause not in (printed := self.operator.run(finding.command)):
            raise Failure(f"{finding.command} does not show {cause}:\n{printed}")


def run_days(program: Path, folder: Path, environment: dict[str, str], release: Release, incidents: set[int]) -> None:
    with ExitStack() as stack:
        Days(Deployment(stack, program, folder, environment), release, incidents).run()
