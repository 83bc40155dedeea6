import asyncio
from functools import partial

import httpx
import leat
from sqlalchemy.ext.asyncio import AsyncSession

from shop.events import OrderPlaced
from shop.models import Customer, Invoice, Session
from shop.settings import LEAT_TOKEN, LEAT_URL, PAYMENTS_URL

inbox = leat.AsyncInbox("billing", "messaging.leat_inbox")
payments = httpx.AsyncClient()


async def charge(order: OrderPlaced) -> None:
    """No transaction covers this call, so the service gets a key by which it recognizes a repetition."""
    headers = {"Idempotency-Key": order.order}
    response = await payments.post(PAYMENTS_URL, json={"cents": order.cents}, headers=headers)
    if response.status_code == 429:
        raise leat.Snooze("1s")
    response.raise_for_status()  # an outage fails the attempt, so the queue backs off, and raises an alert


async def bill(client: leat.AsyncClient, message: leat.Message[OrderPlaced]) -> None:
    order = message.payload

    async def write_invoice(session: AsyncSession) -> None:  # in one transaction with the inbox's record of the message
        session.add(invoice := Invoice(order.order, order.cents))
        await session.flush()  # assigns the ID
        await client.publish_tx(session, "receipts", {"order": order.order, "invoice": invoice.id})

    # A retry or a recovery books nothing again, even days later, because the dedup ID holds for the same cause.
    await client.publish("bookings", {"order": order.order}, dedup_id=f"booking-{order.order}")
    await charge(order)
    async with Session() as session:
        await inbox.once(session, message, write_invoice)


async def add_order(session: AsyncSession, event: leat.Message[OrderPlaced]) -> None:
    customer = await session.get(Customer, event.key) or Customer(event.key)
    customer.orders += 1
    customer.cents += event.payload.cents
    session.add(customer)


async def project(client: leat.AsyncClient) -> None:
    await client.project(
        "orders", "customers", add_order, decode=OrderPlaced, connect=Session, table="messaging.leat_offsets"
    )


async def main() -> None:
    async with Session() as session:
        await inbox.create(session)
    async with leat.AsyncClient(LEAT_URL, token=LEAT_TOKEN, name="worker") as client:
        await asyncio.gather(
            client.consume("billing", partial(bill, client), decode=OrderPlaced, concurrency=8),
            project(client),
        )


if __name__ == "__main__":
    asyncio.run(main())
