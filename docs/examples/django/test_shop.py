from functools import partial

import httpx
import pytest
from django.core.management import call_command
from django.db import connection
from django.test import Client
from leat.testing import message
from psycopg.conninfo import conninfo_to_dict

from shop import views, workers
from shop.events import OrderPlaced
from shop.models import Invoice


@pytest.fixture
def web(leat_broker, monkeypatch):
    """The shop, on the broker and the database of one test."""
    monkeypatch.setattr(views, "client", leat_broker.client)
    monkeypatch.setitem(connection.settings_dict, "OPTIONS", conninfo_to_dict(leat_broker.application_url))
    call_command("migrate", verbosity=0)
    workers.inbox.create(connection)
    yield Client(SERVER_NAME="localhost")
    connection.close()


def payments(status):
    return httpx.Client(transport=httpx.MockTransport(lambda request: httpx.Response(status)))


def test_orders_of_both_versions_count_against_the_limit(leat_broker, web):
    leat_broker.start(workers.projector)
    leat_broker.publish("orders", {"type": "OrderPlaced.v1", "order": "ann-1", "euros": 900}, key="ann")

    placed = web.post("/customers/ann/orders", {"cents": 10_000}, "application/json")
    assert (placed.status_code, placed.json()) == (201, {"name": "ann", "orders": 2, "cents": 100_000})
    assert web.post("/customers/ann/orders", {"cents": 1}, "application/json").status_code == 409


def test_billing_waits_for_the_payment_service(leat_broker, web, monkeypatch):
    bill = partial(workers.bill, leat_broker.client)
    leat_broker.publish("orders", OrderPlaced(order="ann-1", cents=500), key="ann")
    monkeypatch.setattr(workers, "payments", payments(429))
    leat_broker.drain("billing", bill, decode=OrderPlaced)
    leat_broker.assert_published("receipts")

    monkeypatch.setattr(workers, "payments", payments(204))
    leat_broker.skip_delays()
    leat_broker.drain("billing", bill, decode=OrderPlaced)
    leat_broker.assert_published("receipts", {"order": "ann-1", "invoice": Invoice.objects.get().pk})


def test_a_redelivery_makes_no_second_invoice(leat_broker, web, monkeypatch):
    monkeypatch.setattr(workers, "payments", payments(204))
    order = message({"order": "ann-1", "cents": 500}, decode=OrderPlaced)
    workers.bill(leat_broker.client, order)
    workers.bill(leat_broker.client, order)
    leat_broker.assert_published("receipts", {"order": "ann-1", "invoice": Invoice.objects.get().pk})
