"""Typed payloads: publishing pydantic models, and the decoders of handlers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from typing import Any

import psycopg
import pydantic.v1
import pytest
from conftest import LEAT

import leat
from leat.testing import Broker, message


class Order(pydantic.BaseModel, strict=True):
    total: Decimal
    placed_at: datetime = pydantic.Field(alias="placedAt")


ORDER = Order(total=Decimal("30.10"), placedAt=datetime(2030, 1, 2, tzinfo=UTC))
JSON = {"total": "30.10", "placedAt": "2030-01-02T00:00:00Z"}


@pytest.fixture(scope="module")
def kit() -> Any:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LEAT_PROGRAM", str(LEAT))
        with Broker() as broker:
            yield broker


def test_kinds_of_decoders() -> None:
    @dataclass
    class Point:
        x: int

    class Old(pydantic.v1.BaseModel):
        at: datetime

    assert message(ORDER).payload == JSON
    assert message({"orders": [ORDER]}).payload == {"orders": [JSON]}
    assert message(ORDER, decode=Order).payload == ORDER
    assert message([ORDER], decode=pydantic.TypeAdapter(list[Order])).payload == [ORDER]
    assert message(Old(at=ORDER.placed_at), decode=Old).payload == Old(at=ORDER.placed_at)
    assert message(Point(1), decode=Point).payload == Point(1)
    assert message(b"\xff", decode=bytes.hex).payload == "ff"
    with pytest.raises(leat.PayloadError, match="decode payload: missing 'total'"):
        message({}, decode=lambda order: order["total"])
    for wrong in "Order", asyncio.sleep:
        with pytest.raises(TypeError, match="decode must be"):
            message({}, decode=wrong)  # type: ignore[arg-type]


@dataclass
class Invoice:
    total: Decimal
    orders: list[Order] = field(default_factory=list)


def test_every_reader_restores_a_dataclass_or_refuses_it_at_the_start(kit: Broker, name: str) -> None:
    @dataclass
    class Ambiguous:
        total: Decimal | str

    client, stream, sent = kit.client, name + ".stream", Invoice(Decimal("19.90"), [ORDER])
    client.declare(name)
    client.declare(stream, kind="stream", policy={"versioned": True})
    client.publish(name, sent)
    client.publish(name, sent)
    client.append(stream, "ann", sent, expected_version=0)
    got: list[object] = []

    def take(*given: Any) -> None:
        got.append((given[-1][0] if isinstance(given[-1], list) else given[-1]).payload)
        raise leat.Stop

    def decide(history: leat.History) -> list[Any]:
        got.append(history.messages[0].payload)
        return []

    def connect() -> Any:
        return psycopg.connect(kit.database_url)

    readers: list[Callable[..., object]] = [
        partial(client.consume, name, take, prefetch=1),
        partial(client.consume_batches, name, take),
        partial(client.subscribe, stream, take, start="earliest"),
        partial(client.subscribe_batches, stream, take, start="earliest"),
        partial(client.project, stream, "one", take, connect=connect),
        partial(client.project_batches, stream, "many", take, connect=connect),
        lambda decode: got.append(client.load(stream, "ann", decode=decode).messages[0].payload),
        partial(client.update, stream, "ann", decide),
    ]
    for read in readers:
        with pytest.raises(TypeError, match="cannot fill Ambiguous.total"):
            read(decode=Ambiguous)
        read(decode=Invoice)
    assert got == [sent] * len(readers)


def test_a_model_is_a_payload_everywhere(kit: Broker, name: str) -> None:
    client, stream = kit.client, name + ".stream"
    client.declare(name)
    client.publish(name, ORDER)
    client.replace(name, ORDER, key="ann")
    client.transact({"publish": [{"channel": name, "messages": [{"payload": ORDER}]}]})
    with psycopg.connect(kit.application_url) as connection:
        client.publish_tx(connection, name, ORDER)
    kit.assert_published(name, JSON, JSON, ORDER, ORDER)

    for each in stream, stream + ".snapshots":
        client.declare(each, kind="stream", policy={"versioned": True})
    client.append(stream, "ann", ORDER, expected_version=0)
    snapshots = leat.Snapshots(stream + ".snapshots", every=1, fold=lambda *_: ORDER, decode=Order)
    client.update(stream, "ann", lambda history: [history.state], snapshots=snapshots)
    kit.assert_published(stream, JSON, JSON)
    kit.assert_published(stream + ".snapshots", {"state": JSON})


@pytest.mark.parametrize("asynchronous", [False, True])
def test_what_does_not_decode_is_a_dead_letter_at_once(kit: Broker, name: str, asynchronous: bool) -> None:
    orders: list[Order] = []

    def bill(order: leat.Message[Order]) -> None:
        orders.append(order.payload)

    async def bill_async(order: leat.Message[Order]) -> None:
        bill(order)

    kit.client.declare(name)
    for payload in {"total": "much"}, ORDER, b"\xff":
        kit.publish(name, payload)
    assert kit.drain(name, bill_async if asynchronous else bill, decode=Order) == 1
    assert orders == [ORDER]
    letters = [letter.fields for letter in kit.client.dead_letters(name)]
    assert [(letter["errorClass"], letter["attempts"]) for letter in letters] == [("PayloadError", 1)] * 2
    assert letters[0]["detail"].startswith("decode payload: 2 validation errors for Order\ntotal\n")


@pytest.mark.parametrize("mode", ["standard", "fifo"])
def test_a_batch_lacks_what_does_not_decode(kit: Broker, name: str, mode: Any) -> None:
    handled: list[int] = []

    def decode(payload: str) -> int:
        if payload == "obsolete":
            raise leat.Nack(action="discard")
        return int(payload)

    def handle(batch: list[leat.Message[int]]) -> None:
        handled.extend(each.payload for each in batch)
        results = {2: leat.Nack("two", action="deadLetter"), 3: leat.Stop()}
        raise leat.BatchError([results.get(each.payload) for each in batch])

    kit.client.declare(name, mode=mode, policy={"circuit": {"enabled": False}} if mode == "fifo" else None)
    for payload in "1", "one", "obsolete", "2", "3":
        kit.publish(name, payload, key="ann")
    kit.client.consume_batches(name, handle, decode=decode)
    assert handled == [1, 2, 3]
    assert [letter.payload for letter in kit.client.dead_letters(name)] == ["one", "2"]


def test_in_a_stream_it_is_a_failure_of_the_handler(kit: Broker, name: str) -> None:
    handled: list[Order] = []
    kit.client.declare(name, kind="stream")
    kit.client.call("POST", "/v1/erase", {"messageIds": [kit.publish(name, ORDER)]})
    kit.publish(name, ORDER)

    def apply(_: Any, order: leat.Message[Order]) -> None:
        handled.append(order.payload)

    kit.drain(name, apply, point="table", connect=lambda: psycopg.connect(kit.database_url), decode=Order)
    kit.publish(name, "no order")
    with pytest.raises(leat.PayloadError, match="decode payload: 1 validation error"):
        kit.drain(name, lambda order: apply(None, order), point="p", decode=Order)
    assert handled == [ORDER, ORDER]


@pytest.mark.parametrize("asynchronous", [False, True])
def test_update_stores_no_event_that_its_decoder_refuses(kit: Broker, name: str, asynchronous: bool) -> None:
    def cents(event: Any) -> int:
        amount = int(event) if isinstance(event, bytes) else event.pop("cents")  # must not change what is stored
        if not isinstance(amount, int):
            raise ValueError("not whole")
        return amount

    def update(decide: Any, **options: Any) -> Any:
        async def run() -> Any:
            async with leat.AsyncClient(kit.url) as client:
                return await client.update(name, "ann", decide, decode=cents, **options)

        return asyncio.run(run()) if asynchronous else kit.client.update(name, "ann", decide, decode=cents, **options)

    kit.client.declare(name, kind="stream", policy={"versioned": True})
    cache = leat.EntityCache(initial=0, fold=lambda total, event: total + event.payload)
    update(lambda _: [{"cents": 1}, leat.EventData(2, content_type="text/plain")], cache=cache)
    for options in {}, {"cache": cache}:
        with pytest.raises(leat.PayloadError, match="not stored: decode payload: not whole"):
            update(lambda _: [{"cents": 1}, {"cents": 0.5}], **options)
    kit.client.append(name, "ann", {"cents": 4}, expected_version=2)
    update(lambda history: [{"cents": 8 if history.state == 7 else 0.5}], cache=cache)  # the cached state is outdated
    assert [event.payload for event in kit.client.load(name, "ann", decode=cents).messages] == [1, 2, 4, 8]


def test_a_pydantic_dataclass_gets_its_fields_by_name_or_alias() -> None:
    @pydantic.dataclasses.dataclass(config=pydantic.ConfigDict(populate_by_name=True))
    class Offer:
        discount_cents: int = pydantic.Field(default=0, alias="discountCents")

    for sent in {"discount_cents": 30}, {"discountCents": 30}, {"discountCents": 30, "newer": 1}:
        assert message(sent, decode=Offer).payload.discount_cents == 30


def test_a_snapshot_with_an_unknown_field_is_ignored(kit: Broker, name: str) -> None:
    @dataclass
    class Account:
        cents: int = 0
        currency: str = field(init=False, default="EUR")

    def fold(account: Account, event: leat.Message) -> Account:
        return Account(account.cents + event.payload)

    client, snapshots = kit.client, leat.Snapshots(name + ".snapshots", make_initial=Account, fold=fold, decode=Account)
    for stream in name, snapshots.stream:
        client.declare(stream, kind="stream", policy={"versioned": True})
    for key, state, cents in ("renamed", {"balance": 7}, 30), ("current", {"cents": 7, "currency": "EUR"}, 7):
        client.append(name, key, 30, expected_version=0)
        client.publish(snapshots.stream, leat.Snapshot(1, state, client.load(name, key).basis), key=key)
        client.update(name, key, lambda history: [history.state.cents], snapshots=snapshots)
        assert client.load(name, key).messages[-1].payload == cents


def test_a_stored_event_that_does_not_decode_is_named_by_its_key_and_version(kit: Broker, name: str) -> None:
    client, snapshots = kit.client, leat.Snapshots(name + ".snapshots", fold=lambda *_: 0)
    for stream in name, snapshots.stream:
        client.declare(stream, kind="stream", policy={"versioned": True})
    client.append(name, "ann", ORDER, ORDER, "no order", ORDER, expected_version=0)
    named = '^key "ann", version 3: decode payload: 1 validation error'
    with pytest.raises(leat.PayloadError, match=named) as raised:
        client.load(name, "ann", from_version=2, decode=Order)
    assert isinstance(raised.value.__cause__, pydantic.ValidationError)
    options: Any
    for options in {}, {"snapshots": snapshots}, {"cache": leat.EntityCache(fold=snapshots.fold)}:
        with pytest.raises(leat.PayloadError, match=named):
            client.update(name, "ann", lambda _: [], decode=Order, **options)

    too_many_digits = leat.EventData(b"9" * 5000, content_type="application/json")
    client.append(name, "bob", 1, too_many_digits, expected_version=0)
    with pytest.raises(leat.PayloadError, match=r'^key "bob", version 2: cannot decode the message'):
        client.load(name, "bob")
