"""How update copies states: with the program's own functions, and by default."""

from __future__ import annotations

import asyncio
import copy
import re
import sys
import threading
import weakref
from collections import Counter, namedtuple
from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from functools import cached_property
from typing import Any

import pytest
from conftest import Broker

import leat


class Shops:
    __slots__ = ("last", "visits")

    def __init__(self) -> None:
        self.last, self.visits = 0, Counter({"a": 2})


class Service:
    def __init__(self) -> None:
        self.lock = threading.Lock()

    def __deepcopy__(self, memo: object) -> Service:
        return self


class Limits:
    def __init__(self) -> None:
        self.credit, self.shops, self.terms = 100, Shops(), [{Decimal(1), date.min}, self]
        self.helpers = re.compile("[a-z]+"), weakref.ref(Shops), Service(), int | None

    @cached_property
    def label(self) -> str:
        return "limits"


DEFAULT, CONSTANT = Limits(), Limits()


@pytest.fixture
def client(broker: Broker, name: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[leat.Client]:
    monkeypatch.setattr(sys.modules[__name__], "DEFAULT", Limits())
    with leat.Client(broker.url) as client:
        client.declare(name, kind="stream", policy={"versioned": True})
        client.append(name, "ann", {"raise": 50}, expected_version=0)
        yield client


def fold(card: Any, event: leat.Message) -> Any:
    if amount := event.payload.pop("raise", 0):
        card[1].credit += amount
        card[1].shops.last = amount
        card[1].shops.visits["a"] += 1
    return card


def report(history: leat.History) -> list[Any]:
    constant, limits = history.snapshot.state if history.snapshot else history.state
    assert constant.label and constant is CONSTANT
    return [{"credit": limits.credit}]


def credit(client: leat.Client, name: str, key: str, decide: Any = report, **options: Any) -> Any:
    client.update(name, key, decide, **options)
    return client.load(name, key).messages[-1].payload["credit"]


def spend(history: Any) -> list[Any]:
    history.snapshot.state[1].credit -= 70
    return report(history)


def test_own_functions_replace_the_guess(client: leat.Client, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def clone(card: Any) -> Any:
        return card[0], copy.deepcopy(card[1])

    monkeypatch.delattr("leat._compat_sharing.constants_in")
    for cache in (
        leat.EntityCache(make_initial=lambda: (CONSTANT, Limits()), clone=clone, fold=fold),
        leat.EntityCache(initial=(CONSTANT, DEFAULT), clone=clone, fold=fold),
    ):
        assert [credit(client, name, key, cache=cache) for key in ("ann", "bob") * 2] == [150, 100] * 2
    snapshot = namedtuple("snapshot", "version state basis")
    for own in leat.Snapshot(1, (CONSTANT, DEFAULT)), snapshot(1, (CONSTANT, DEFAULT), None):
        assert credit(client, name, "ann", spend, snapshot=own, clone=clone) == 30
    with pytest.raises(TypeError, match="needs clone"):
        leat.EntityCache(make_initial=dict, fold=fold)

    client.declare(name + ".s", kind="stream", policy={"versioned": True})
    snapshots = leat.Snapshots(name + ".s", every=1, make_initial=list, fold=lambda seen, event: [*seen, event.version])
    for versions in [], [1], [1, 2]:
        assert credit(client, name, "eve", lambda h: [{"credit": h.state}], snapshots=snapshots) == versions


@pytest.mark.parametrize("cached", [False, True])
def test_keys_share_no_part_that_the_fold_changes(client: leat.Client, name: str, cached: bool) -> None:
    cache, shops = leat.EntityCache(initial=(CONSTANT, DEFAULT), fold=fold), DEFAULT.shops
    assert credit(client, name, "bob", cache=cache) == 100
    client.update(name, "eve", lambda _: [{"raise": 1}], cache=cache)
    keys = ("eve", "ann", "bob") if cached else ("ann", "eve", "bob")
    assert {key: credit(client, name, key, cache=cache) for key in keys} == {"ann": 150, "bob": 100, "eve": 101}
    assert (DEFAULT.credit, DEFAULT.shops, shops.last, shops.visits) == (100, shops, 0, {"a": 2})


def test_an_update_waits_for_one_that_has_changed_a_part(client: leat.Client, broker: Broker, name: str) -> None:
    cache, folded = leat.EntityCache(initial=(CONSTANT, DEFAULT), fold=fold), asyncio.Event()

    async def slow(history: leat.History) -> list[Any]:
        folded.set()
        await asyncio.sleep(0.2)
        return report(history)

    async def run() -> None:
        async with leat.AsyncClient(broker.url) as concurrent:
            first = asyncio.create_task(concurrent.update(name, "ann", slow, cache=cache))
            await folded.wait()
            await asyncio.gather(first, concurrent.update(name, "bob", report, cache=cache))

    asyncio.run(run())
    assert [client.load(name, key).messages[-1].payload["credit"] for key in ("ann", "bob")] == [150, 100]


def test_a_decision_does_not_change_the_snapshot(client: leat.Client, name: str) -> None:
    snapshot = leat.Snapshot(1, (CONSTANT, DEFAULT))
    assert [credit(client, name, "ann", spend, snapshot=snapshot) for _ in range(2)] == [30, 30]


def test_the_applications_own_change_remains(client: leat.Client, name: str, caplog: pytest.LogCaptureFixture) -> None:
    snapshot, changes = leat.Snapshot(1, (CONSTANT, DEFAULT)), [500]

    def meanwhile(history: leat.History) -> list[Any]:
        if changes:
            DEFAULT.credit = changes.pop()
        return report(history)

    assert credit(client, name, "ann", snapshot=snapshot) == 100
    DEFAULT.credit = 200
    assert [credit(client, name, "ann", meanwhile, snapshot=snapshot) for _ in range(2)] == [200, 500]
    assert "a Limits that states share" in caplog.text


def test_nothing_is_stored_if_both_have_changed_a_part(client: leat.Client, name: str) -> None:
    def both(history: leat.History) -> list[Any]:
        DEFAULT.shops.last = 7
        return spend(history)

    for decide in both, report:
        with pytest.raises(RuntimeError, match=r"Limits.*clone"):
            client.update(name, "ann", decide, snapshot=leat.Snapshot(1, (CONSTANT, DEFAULT)))
    assert (client.load(name, "ann").version, DEFAULT.shops.last) == (1, 7)
