import asyncio
from functools import partial

import httpx
import leat
import pytest
from leat.testing import message

from shop import models, web, worker
from shop.events import OrderPlaced

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
async def client(leat_broker, monkeypatch):
    """Puts the shop on the broker and the database of one test."""
    engine = models.connect(leat_broker.application_url)
    models.Session.configure(bind=engine)
    await models.create_tables()
    async with models.Session() as session:
        await worker.inbox.create(session)
    async with leat.AsyncClient(leat_broker.url) as client:
        monkeypatch.setattr(web, "client", client)
        yield client
    await engine.dispose()


def payments(status):
    return httpx.AsyncClient(transport=httpx.MockTransport(lambda request: httpx.Response(status)))


async def test_orders_of_both_versions_count_against_the_limit(leat_broker, client):
    projecting = asyncio.create_task(worker.project(client))
    await client.publish("orders", {"type": "OrderPlaced.v1", "order": "ann-1", "euros": 900}, key="ann")

    async with httpx.AsyncClient(transport=httpx.ASGITransport(web.app), base_url="http://shop") as shop:
        placed = await shop.post("/customers/ann/orders", json={"cents": 10_000})
        assert (placed.status_code, placed.json()) == (201, {"name": "ann", "orders": 2, "cents": 100_000})
        assert (await shop.post("/customers/ann/orders", json={"cents": 1})).status_code == 409
    await client.close()
    await projecting


async def test_billing_waits_for_the_payment_service(leat_broker, client, monkeypatch):
    await client.publish("orders", OrderPlaced(order="ann-1", cents=500), key="ann")
    monkeypatch.setattr(worker, "payments", payments(429))
    await leat_broker.drain_async("billing", partial(worker.bill, client), decode=OrderPlaced)
    leat_broker.assert_published("receipts")

    monkeypatch.setattr(worker, "payments", payments(204))
    leat_broker.skip_delays()
    await leat_broker.drain_async("billing", partial(worker.bill, client), decode=OrderPlaced)
    leat_broker.assert_published("receipts", {"order": "ann-1", "invoice": 1})


async def test_a_redelivery_makes_no_second_invoice(leat_broker, client, monkeypatch):
    monkeypatch.setattr(worker, "payments", payments(204))
    order = message({"order": "ann-1", "cents": 500}, decode=OrderPlaced)
    await worker.bill(client, order)
    await worker.bill(client, order)
    leat_broker.assert_published("receipts", {"order": "ann-1", "invoice": 1})
