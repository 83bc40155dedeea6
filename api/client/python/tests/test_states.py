"""How update makes and copies states, and which snapshots it starts from. test_event_sourcing.py has the shared rules."""

from __future__ import annotations

from collections import Counter, namedtuple
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from typing import Any

import pydantic
import pytest
from conftest import Broker

import leat

FROZEN = object()
OwnSnapshot = namedtuple("OwnSnapshot", "version state basis")
Status = Enum("Status", "OPEN")


@pytest.fixture
def client(broker: Broker, name: str) -> Iterator[leat.Client]:
    with leat.Client(broker.url) as client:
        for stream in name, name + ".s":
            client.declare(stream, kind="stream", policy={"versioned": True})
        client.append(name, "ann", 50, expected_version=0)
        yield client


def state_of(client: leat.Client, name: str, key: str, **options: Any) -> Any:
    def decide(history: leat.History) -> list[int]:
        seen.append(history.state)
        return []

    seen: list[Any] = []
    client.update(name, key, decide, **options)
    return seen[-1]


def add(card: Any, event: leat.Message) -> Any:
    card["balance"] += event.payload
    return card


def test_a_clone_function_decides_what_states_share(client: leat.Client, name: str) -> None:
    def double(history: leat.History) -> list[int]:
        card = history.snapshot.state if history.snapshot else history.state
        assert card["status"] is FROZEN
        return [card.pop("balance")]

    initial = {"status": FROZEN, "balance": 1}
    for key in "ann", "bob":
        cache = leat.EntityCache(initial=initial, clone=dict.copy, fold=add)
        for _ in range(2):
            client.update(name, key, double, cache=cache)
    own: Any
    for own in leat.Snapshot(1, initial), OwnSnapshot(1, initial, None):
        client.update(name, "ann", double, snapshot=own, clone=dict.copy)
    stored = [[event.payload for event in client.load(name, key).messages] for key in ("ann", "bob")]
    assert (stored, initial["balance"]) == ([[50, 51, 102, 1, 1], [1, 2]], 1)


def test_only_a_scalar_needs_no_clone_function(client: leat.Client, name: str) -> None:
    scalar: Any
    for scalar in None, 0, "", b"", Decimal(1), Status.OPEN:
        assert state_of(client, name, "bob", cache=leat.EntityCache(initial=scalar, fold=add)) == scalar
    assert state_of(client, name, "bob", cache=leat.EntityCache(make_initial=int, fold=add)) == 0
    options: Any
    for options in {"initial": ([],)}, {"make_initial": dict}:
        with pytest.raises(TypeError, match=r"clone=copy\.deepcopy"):
            leat.EntityCache(fold=add, **options)
    with pytest.raises(TypeError, match="clone="):
        leat.EntityCache(snapshots=leat.Snapshots(name + ".s", make_initial=dict, fold=add))

    growing = leat.EntityCache(fold=lambda _, event: [event.payload])
    for key, version in ("ann", 1), ("bob", 0):
        with pytest.raises(TypeError, match="type list needs a clone"):
            client.update(name, key, lambda _: [1], cache=growing)
        assert client.load(name, key).version == version


def test_the_initial_state_of_snapshots_is_plain_json(client: leat.Client, name: str) -> None:
    other: Any
    for other in Decimal(0), {"status": FROZEN}, {"items": Counter()}, {1: 2}, (1,), {1}, float("nan"):
        with pytest.raises(TypeError, match="make_initial=lambda"):
            leat.Snapshots(name + ".s", initial=other, fold=add)
    snapshots = leat.Snapshots(name + ".s", initial={"balance": 1}, fold=add)
    assert [state_of(client, name, key, snapshots=snapshots)["balance"] for key in ("ann", "bob", "ann")] == [51, 1, 51]


def test_new_events_are_folded_on_a_state_that_decide_has_not_changed(client: leat.Client, name: str) -> None:
    def fold(card: Any, event: leat.Message) -> Any:
        return {"balance": card["balance"] + event.payload["balance"]} if card else event.payload

    def decide(history: leat.History) -> list[Any]:
        return [{"balance": history.state.pop("balance")}]

    client.append(name, "bob", {"balance": 1}, expected_version=0)
    assert client.update(name, "bob", decide, snapshots=leat.Snapshots(name + ".s", fold=fold))


@dataclass
class Before:
    balance: int = 0


class After(pydantic.BaseModel):
    balance: Decimal = Decimal(0)
    shops: dict[int, Before] = {}


def test_a_program_ignores_only_the_snapshots_of_other_types(client: leat.Client, name: str) -> None:
    def folds(state: Any, **options: Any) -> int:
        folded = []

        def fold(_: Any, event: leat.Message) -> Any:
            folded.append(event)
            return state

        snapshots = leat.Snapshots(name + ".s", every=1, fold=fold, **options)
        assert state_of(client, name, "ann", snapshots=snapshots) == state
        return len(folded)

    programs: list[tuple[Any, dict[str, Any]]] = [
        (Before(1), {"decode": Before}),
        (After(balance=Decimal("1.50"), shops={7: Before(2)}), {"decode": After}),
        (Before(1), {"decode": lambda state: Before(int(float(state["balance"])))}),
    ]
    assert [[folds(state, **options) for _ in range(2)] for state, options in programs] == [[1, 0]] * 3

    client.append(name, "ann", 1, expected_version=1)
    programs = [
        ({"shops": {"b": 1}}, {"initial": {"balance": 0, "shops": {"a": 0}}}),  # a fold may delete fields
        ({"frozen": True}, {"make_initial": lambda: {"balance": 0, "frozen": False}}),
    ]
    assert [[folds(state, **options) for _ in range(2)] for state, options in programs] == [[1, 0], [2, 0]]
