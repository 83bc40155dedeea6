from functools import partial

import httpx
import leat
from django.conf import settings
from django.db import connection

from shop.events import OrderPlaced
from shop.models import Customer, Invoice

inbox = leat.Inbox("billing", "messaging.leat_inbox")
payments = httpx.Client()


def charge(order: OrderPlaced) -> None:
    """No transaction covers this call, so the service gets a key by which it recognizes a repetition."""
    headers = {"Idempotency-Key": order.order}
    try:
        response = payments.post(settings.PAYMENTS_URL, json={"cents": order.cents}, headers=headers)
    except httpx.TransportError as error:
        raise leat.Snooze("1s") from error
    if response.is_server_error:
        raise leat.Snooze("1s")
    response.raise_for_status()


def bill(client: leat.Client, message: leat.Message[OrderPlaced]) -> None:
    order = message.payload

    def write_invoice(_: object) -> None:  # in one transaction with the inbox's record of the message
        invoice = Invoice.objects.create(order_id=order.order, cents=order.cents)
        client.publish_tx(connection, "receipts", {"order": order.order, "invoice": invoice.pk})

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
    client.project(
        "orders", "customers", add_order, decode=OrderPlaced, connect=lambda: connection, table="messaging.leat_offsets"
    )
