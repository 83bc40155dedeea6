from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

import pytest
from conftest import Broker

import leat
from leat._values import seconds

ID = UUID("12345678-1234-5678-1234-567812345678")


class Size(Enum):
    SMALL = "s"


@dataclass(slots=True)
class Item:
    size: Size
    price: Decimal


@dataclass
class Order:
    id: UUID
    at: datetime
    due: date
    valid: timedelta
    items: list[Item]


def test_python_values_become_json(broker: Broker, name: str) -> None:
    at = datetime(2030, 1, 2, 3, 4, tzinfo=UTC)
    order = Order(ID, at, at.date(), timedelta(seconds=90.5), [Item(Size.SMALL, Decimal("19.90"))])
    got: list[leat.Message] = []

    def handle(message: leat.Message) -> None:
        got.append(message)
        if message.attempt == 1:
            raise leat.Nack(delay=timedelta(milliseconds=1))
        raise leat.Stop

    with leat.Client(broker.url) as client:
        policy: leat.types.PolicyPatch = {
            "lease": timedelta(seconds=90.5),
            "retry": {"baseDelay": timedelta(hours=1), "maxDelay": "1h"},
        }
        assert client.declare(name, policy=policy)["policy"]["lease"] == "1m30.5s"
        client.publish(name, order, key=ID, dedup_id=ID, headers={"id": ID}, ttl="1h")
        assert client.publish(name, order, key=ID, dedup_id=ID, headers={"id": ID}, ttl="1h")["duplicate"]
        client.consume(name, handle, keys=[ID], lease=timedelta(minutes=1))
        with pytest.raises(TypeError, match="a set cannot be sent"):
            client.publish(name, {1})
    assert (got[1].key, got[1].headers) == (str(ID), {"id": str(ID)})
    assert got[1].payload == {
        "id": str(ID),
        "at": "2030-01-02T03:04:00+00:00",
        "due": "2030-01-02",
        "valid": "PT90.5S",
        "items": [{"size": "s", "price": "19.90"}],
    }


def test_python_values_become_keys(broker: Broker, name: str) -> None:
    @dataclass
    class Stock:
        days: list[dict[Any, Any]]

    with leat.Client(broker.url) as client:
        client.declare(name)
        id = client.publish(name, Stock([{date(2030, 1, 2): {ID: Decimal(1), Size.SMALL: 2, 3: ID}}]))["messageId"]
        stored = client.call("GET", "/v1/messages/{id}", id=id)["payload"]
    assert stored == {"days": [{"2030-01-02": {str(ID): "1", "s": 2, "3": str(ID)}}]}


def test_a_consumer_for_no_keys_is_refused(broker: Broker, name: str) -> None:
    with leat.Client(broker.url) as client, pytest.raises(ValueError, match="keys must not be empty"):
        client.consume(name, print, keys=[])


def test_durations_mean_what_they_mean_to_the_broker(broker: Broker, name: str) -> None:
    with leat.Client(broker.url) as client:
        client.declare(name)
        for text in "1h30m", "7d", "2w", "5 min", "1 Hour 30 min", "PT30S", "P1DT2H", "1.5s", " 1500ms ", "+5s":
            channel = client.call("PATCH", "/v1/channels/{name}", {"policy": {"messageTtl": text}}, name=name)
            assert seconds("ttl", text) == seconds("ttl", channel["policy"]["messageTtl"]) > 0
        for text in "30", "1M", "1y", "P1M", "soon", "5m!", "P":
            with pytest.raises(leat.Error):
                client.call("PATCH", "/v1/channels/{name}", {"policy": {"messageTtl": text}}, name=name)
            with pytest.raises(ValueError, match="^delay must be"):
                client.publish(name, 1, delay=text)

        for delay in 300, timedelta(minutes=5), "5m":
            id = client.publish(name, 1, delay=delay)["messageId"]
            message = client.call("GET", "/v1/messages/{id}", id=id)
            waits = datetime.fromisoformat(message["dueAt"]) - datetime.fromisoformat(message["publishedAt"])
            assert round(waits / timedelta(minutes=1)) == 5


@pytest.mark.parametrize("argument", ["delay", "ttl", "deliver_at", "expires_at"])
def test_a_value_of_another_type_is_named(argument: str, broker: Broker) -> None:
    wrong: dict[str, Any] = {argument: date(2030, 1, 1)}
    with leat.Client(broker.url) as client, pytest.raises(TypeError, match=f"^{argument} must be"):
        client.publish("unused", 1, **wrong)
