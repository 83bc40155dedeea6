from functools import partial

import httpx
import leat
from django.conf import settings
from django.db import connection

from shop.events import OrderPlaced
from shop.models import Customer, Invoice

OFFSETS = "messaging.leat_offsets"
inbox = leat.Inbox("billing", "messaging.leat_inbox")
payments = httpx.Client()


def charge(order: OrderPlaced) -> None:
    """No transaction covers this call, so the service gets a key by which it recognizes a repetition."""
    headers = {"Idempotency-Key": order.order}
    response = payments.post(settings.PAYMENTS_URL, json={"cents": order.cents}, headers=headers)
    if response.status_code == 429:
        raise leat.Snooze("1s")
    response.raise_for_status()  # an outage fails the attempt, so the queue backs off, and raises an alert


def bill(client: leat.Client, message: leat.Message[OrderPlaced]) -> None:
    order = message.payload

    def write_invoice(_: object) -> None:  # in one transaction with the inbox's record of the message
        invoice = Invoice.objects.create(order_id=order.order, cents=order.cents)
        client.publish_tx(connection, "receipts", {"order": order.order, "invoice": invoice.pk})

    # A retry or a recovery books nothing again, even days later, because the dedup ID holds for the same cause.
    client.publish("bookings", {"order": order.order}, dedup_id=f"booking-{order.order}")
    charge(order)
    inbox.once(connection, message, write_invoice)


def billing(client: leat.Client) -> None:
    inbox.create(connection)
    client.consume("billing", partial(bill, client), decode=OrderPlaced, concurrency=8)


def add_order(_: object, event: leat.Message[OrderPlaced]) -> None:
    customer, _ = Customer.objects.get_or_create(name=event.key)
    customer.orders += 1
    customer.cents += event.payload.cents
    customer.save()


def projector(client: leat.Client) -> None:
    client.project("orders", "customers", add_order, decode=OrderPlaced, connect=lambda: connection, table=OFFSETS)


def rebuild_customers(client: leat.Client, names: list[str]) -> leat.RebuildResult:
    """Repairs rows after a bug in add_order, and removes those of erased customers. The projector can keep running."""
    return client.rebuild_keys(
        "orders",
        "customers",
        add_order,
        keys=names,
        delete_rows=lambda _, name: Customer.objects.filter(name=name).delete(),
        decode=OrderPlaced,
        connect=lambda: connection,
        table=OFFSETS,
    )
