"""The customers of a deployed shop, who keep ordering, and the checks of what has become of their orders."""

import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import cycle

import httpx
from pages import Failure
from shop_deployment import Deployment
from shop_trial import WEB, Instance, expect, expect_once

# A customer always orders the same, so the number of their orders says what each has cost.
CENTS = {"ann": 11, "bob": 12, "cy": 13, "di": 14, "erika": 15, "max": 70_000}
SECONDS_BETWEEN_ORDERS = 2
OPEN_REQUESTS = 6  # while the projector is stuck, each takes one of a web server's eight threads for 20 s
ACCEPTED, UNCERTAIN = (201, 202), (503, None)


def post(url: str, cents: int) -> int | None:
    with suppress(httpx.TransportError):
        return WEB.post(url, json={"cents": cents}).status_code
    return None


class Business:
    def __init__(self, site: Deployment) -> None:
        self.site = site
        self.regulars = [name for name in CENTS if name != "max"]
        self.requests: list[tuple[str, Future[int | None]]] = []
        self.orders: dict[str, str] = {}
        """the customer of each order, as of the last verification"""
        self.dead: set[str] = set()
        """the orders that wait for their recovery"""
        self.erased: set[str] = set()
        self.turn, self.closing = threading.RLock(), threading.Event()
        self.senders = site.stack.enter_context(ThreadPoolExecutor(OPEN_REQUESTS + 1))
        customers = threading.Thread(target=self.keep_ordering)
        customers.start()
        site.stack.callback(customers.join)
        site.stack.callback(self.closing.set)

    def keep_ordering(self) -> None:
        for instance in cycle(self.site.instances):
            if self.closing.wait(SECONDS_BETWEEN_ORDERS):
                return
            with self.turn:
                if self.open_requests() < OPEN_REQUESTS:
                    self.order(self.regulars[len(self.requests) % len(self.regulars)], instance)

    def order(self, name: str, instance: Instance) -> None:
        with self.turn:
            self.requests.append((name, self.senders.submit(post, f"{instance.customers}/{name}/orders", CENTS[name])))

    def open_requests(self) -> int:
        return sum(not response.done() for _, response in self.requests)

    def responses(self, *statuses: int | None) -> Counter[str]:
        return Counter(name for name, response in self.requests if response.done() and response.result() in statuses)

    def await_orders(self, count: int) -> None:
        goal = self.site.point()["end"] + count
        self.wait(f"{count} more orders have come", lambda: self.site.point()["end"] >= goal)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Holds back new orders, and waits until the last one is stored."""

        def all_are_stored() -> bool:
            return bool(self.open_requests() + self.responses(*ACCEPTED).total() <= self.site.point()["end"])

        with self.turn:
            self.wait("the last order is stored", all_are_stored)
            yield

    def skip(self, seconds: int) -> None:
        """A skip ends the leases of messages, and the heartbeats of the brokers."""
        with self.paused():
            self.wait("no handler runs", lambda: self.have_none("ready", "inFlight"))
            self.site.clock[0] += seconds
        self.wait("the brokers have fresh heartbeats", self.site.brokers_are_serving)

    def have_none(self, *states: str) -> bool:
        queues = map(self.site.counts, ("bookings", "receipts", "billing"))
        return not any(counts[state] for counts in queues for state in states)

    # What has to hold

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        self.site.wait(what, condition, self.check)
        self.check()

    def effects(self) -> dict[str, list[str]]:
        """Returns the order of each booking, invoice and receipt."""
        return {
            "bookings": [booking["order"] for booking in self.site.received("bookings").values()],
            "invoices": [order for [order] in self.site.shop.execute("select order_id from invoices")],
            "receipts": [receipt["order"] for receipt in self.site.received("receipts").values()],
        }

    def check(self) -> None:
        """Checks what holds at every moment."""
        for kind, orders in self.effects().items():
            expect_once(kind, orders, set(orders))
        statuses = {response.result() for _, response in self.requests if response.done()}
        expect("unexpected responses of the shop", statuses - {*ACCEPTED, *UNCERTAIN}, set())
        for instance in self.site.instances:
            instance.check()

    def has_no_work(self) -> bool:
        return self.have_none("ready", "inFlight", "delayed") and not self.site.point()["lag"]

    def outbox_is_empty(self) -> bool:
        return not self.site.outbox.execute("select from leat.outbox").rowcount

    def verify(self) -> None:
        """Checks what holds after each repair."""
        with self.paused():
            self.settle()
            billed = self.orders.keys() - self.dead
            for kind, orders in self.effects().items():
                expect_once(kind, orders, self.orders.keys() if kind == "bookings" else billed)
            amounts = [(order, CENTS[self.orders[order]]) for order in billed]
            expect_once("charges", self.site.payments.charged.items(), amounts)
            expect_once("invoices", self.site.shop.execute("select order_id, cents from invoices"), amounts)
            receipts = [(receipt["order"], receipt["invoice"]) for receipt in self.site.received("receipts").values()]
            expect_once("receipts", receipts, self.site.shop.execute("select order_id, id from invoices"))
            expect("the customers whose rows do not add up", self.wrong_customers(), set())

    def settle(self) -> None:
        """Waits until all work is done, and notes the orders. The customers have to be paused."""
        self.wait("the shop has responded", lambda: not self.open_requests())
        self.wait("each order is handled", self.has_no_work)
        self.wait("the outbox is empty", self.outbox_is_empty)
        self.wait("each receipt is consumed", self.has_no_work)
        keys = self.site.client.call("GET", "/v1/streams/{name}/keys", name="orders")["keys"]
        versions = {key["routingKey"]: key["version"] for key in keys if key["routingKey"] not in self.erased}
        self.orders |= {f"{name}-{n + 1}": name for name, version in versions.items() for n in range(version)}
        stored, accepted = Counter(self.orders.values()), self.responses(*ACCEPTED)
        if not accepted <= stored <= accepted + self.responses(*UNCERTAIN):
            raise Failure(f"the shop has accepted {accepted}, and stored {stored}")

    def wrong_customers(self) -> set[str]:
        counts = Counter(name for name in self.orders.values() if name not in self.erased)
        right = {(name, count, count * CENTS[name]) for name, count in counts.items()}
        return {name for name, _, _ in right ^ set(self.site.shop.execute("select name, orders, cents from customers"))}
