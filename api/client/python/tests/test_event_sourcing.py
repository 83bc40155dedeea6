"""The contract's scenarios for event sourcing. See test_contract.py.

The job "keys" makes calls of append, update and load, one after another. For each, the driver says the history that it
has seen, and the versions that were stored or the error. The decision of an update is the "events" of its call. With
"explain", the driver also says the error's text. A call is made "times" times at once, and the first decision of an update
makes its "inner" call.
"""

from __future__ import annotations

import json
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import psycopg
import pytest
from conftest import Broker
from test_contract import CLIENTS, Stage, eventually, together

Forward = Callable[[], tuple[int, Any]]
DEPOSIT = {"payload": 5, "headers": {"type": "Deposited"}}


@contextmanager
def proxy(broker: Broker, serve: Callable[[str, Forward], tuple[int, Any] | None]) -> Iterator[str]:
    """Yields a URL of the broker. serve gets each request's first line, and returns the response or None."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))

            def forward() -> tuple[int, Any]:
                with closing(HTTPConnection("127.0.0.1", broker.port)) as connection:
                    connection.request(self.command, self.path, body, {"Content-Type": "application/json"})
                    response = connection.getresponse()
                    return response.status, json.load(response)

            if response := serve(self.requestline, forward):
                self.send_response(response[0])
                self.send_header(
                    "Content-Type", "application/json" if response[0] < 400 else "application/problem+json"
                )
                self.end_headers()
                self.wfile.write(json.dumps(response[1], separators=(",", ":")).encode())

        do_POST = do_GET

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=[0.02]).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def calls(s: Stage, *made: dict[str, Any], **options: object) -> list[Any]:
    count = sum(call.get("times", 1) + ("inner" in call) for call in made)
    return s.start("keys", calls=made, **options).says(count, "called", "seen")


def erase(s: Stage, message: Any) -> None:
    s.api.call("POST", "/v1/erase", {"messageIds": [message["messageId"]]})


def events_have_their_own_headers(s: Stage) -> None:
    s.declare("stream", versioned=True)
    opened = {"payload": 0, "headers": {"type": "Opened"}}
    *stored, loaded, stale, other_stale, checked = calls(
        s,
        {"method": "append", "key": "ann", "expected": 0, "events": [opened, {"payload": 1}]},
        {"method": "update", "key": "ann", "events": [DEPOSIT]},
        {"method": "load", "key": "ann", "from": 2},
        {"method": "append", "key": "ann", "expected": 2},
        {"method": "append", "key": "bob", "expected": 0, "others": {"ann": 2}, "events": [opened]},
        {"method": "append", "key": "bob", "expected": 0, "others": {"ann": 3}},
    )
    assert [call["stored"] for call in stored] == [[1, 2], [3]]
    assert stored[1]["events"] == [[1, 0, "Opened"], [2, 1, None]]
    assert (loaded["events"], loaded["gaps"]) == ([[2, 1, None], [3, 5, "Deposited"]], [])
    assert stale == other_stale == {"error": "version_conflict"} and checked == {"stored": []}


def a_lost_response_stores_nothing_twice(s: Stage) -> None:
    def lose_response(forward: Forward) -> None:
        forward()

    def lose_request_to_a_rival(_: Forward) -> None:
        s.api.append(s.channel, "ann", 5, expected_version=2, headers={"type": "Deposited"})

    def lose_response_and_id(forward: Forward) -> None:
        s.call("PATCH", "channels/{name}", {"policy": {"dedupWindow": "1s"}})
        forward()
        known = """select from leat.dedup d join leat.channels c on c.id = d.channel_id
            where c.name = %s and d.expires_at between clock_timestamp() and clock_timestamp() + '1s'"""
        with psycopg.connect(s.database, autocommit=True) as connection:
            eventually(lambda: not connection.execute(known, [s.channel]).rowcount)

    faults: dict[str, list[Callable[[Forward], None] | None]] = {
        "GET": [lose_response],
        "POST": [lose_response, None, lose_response, None, lose_request_to_a_rival, None, None, lose_response_and_id],
    }

    def serve(request: str, forward: Forward) -> tuple[int, Any] | None:
        method = request.split()[0]
        fault = faults[method].pop(0) if faults[method] else None
        return fault(forward) if fault else forward()

    s.declare("stream", versioned=True)
    append = {"method": "append", "key": "ann", "expected": 0, "events": [DEPOSIT]}
    update = {"method": "update", "key": "ann", "events": [DEPOSIT]}
    with proxy(s.broker, serve) as url:
        seen = calls(s, append, update, update, update, url=url)
    assert [call.get("stored") or call["error"] for call in seen] == [[1], [2], [4], "uncertain"]
    assert [message.payload for message in s.api.load(s.channel, "ann").messages] == [5] * 5


def a_snapshot_saves_loading_until_an_erasure(s: Stage) -> None:
    s.declare("stream", versioned=True)
    s.api.append(s.channel, "ann", 10, 20, 30, expected_version=0)
    erase(s, s.api.append(s.channel, "bob", 10, 20, 30, 40, expected_version=0)[2])
    valid, ahead, erased = calls(
        s,
        {"method": "update", "key": "ann", "snapshot": {"version": 2, "state": 30}, "events": [DEPOSIT]},
        {"method": "update", "key": "ann", "snapshot": {"version": 5, "state": 99}},
        {"method": "update", "key": "bob", "snapshot": {"version": 2, "state": 30}, "allowTrimmed": True},
    )
    assert (valid["state"], valid["events"], valid["stored"]) == (30, [[3, 30, None]], [4])
    assert (ahead["state"], len(ahead["events"])) == (None, 4)
    assert (erased["state"], erased["first"], [event[0] for event in erased["events"]]) == (None, 1, [1, 2, 4])
    assert erased["gaps"][0] == {"from": 3, "to": 3, "cause": "erasure"}


def a_basis_tells_old_snapshots_from_new_ones(s: Stage) -> None:
    def states(*bases: str | None) -> tuple[list[Any], str]:
        snapshots = [{"version": 3, "state": "s", "basis": basis} for basis in bases]
        update = {"method": "update", "key": "ann", "allowTrimmed": True}
        seen = calls(s, *(update | {"snapshot": snapshot} for snapshot in snapshots))
        return [(call["state"], len(call["events"])) for call in seen], seen[0]["basis"]

    s.declare("stream", versioned=True)
    first, *_ = s.api.append(s.channel, "ann", 100, 20, 3, 4, expected_version=0)
    before = s.api.load(s.channel, "ann").basis
    erase(s, first)
    after = s.api.load(s.channel, "ann").basis
    seen, basis = states(None, before, after)
    assert seen == [(None, 3), (None, 3), ("s", 1)] and states(basis)[0] == [("s", 1)]


def a_repeated_update_returns_its_first_result(s: Stage) -> None:
    s.declare("stream", versioned=True)
    update = {"method": "update", "key": "ann", "dedupId": "command 1"}
    first, again, other_key = calls(
        s, update | {"events": [DEPOSIT] * 2}, update, update | {"key": "bob", "events": [DEPOSIT]}
    )
    assert first["stored"] == [1, 2] and again == {"stored": [1, 2]}
    assert other_key["error"] == "dedup_conflict"


def overlapping_updates_get_the_same_result(s: Stage) -> None:
    def let_the_other_call_win(request: str, forward: Forward) -> tuple[int, Any]:
        if request.startswith("POST"):
            key = keys.pop(0)
            s.api.update(s.channel, key, lambda _: [1, 2], dedup_id=key)
        return forward()

    s.declare("stream", versioned=True)
    decisions = {"same": [1, 2], "different": [7]}
    keys = list(decisions)
    updates = [
        {"method": "update", "key": key, "dedupId": key, "events": [{"payload": n} for n in payloads]}
        for key, payloads in decisions.items()
    ]
    with proxy(s.broker, let_the_other_call_win) as url:
        assert [call.get("stored") for call in calls(s, *updates, url=url)] == [[1, 2]] * 2


def a_trimmed_history_is_not_decided_on(s: Stage) -> None:
    s.declare("stream", versioned=True, retention={"messages": 1002})
    stored = s.api.append(s.channel, "ann", *range(1005), expected_version=0)
    eventually(lambda: s.api.load(s.channel, "ann", from_version=1005).first == 4)
    erase(s, stored[1003])  # a message on the second page of the key's history
    update = {"method": "update", "key": "ann"}
    made = (
        update,
        update | {"allowTrimmed": True},
        {"method": "load", "key": "ann", "from": 3},
        update | {"snapshot": {"version": 1005, "state": "valid"}, "allowTrimmed": True},
        update | {"snapshot": {"version": 1003, "state": "outdated"}},
    )
    refused, allowed, loaded, valid, outdated = calls(s, *made)
    assert refused == outdated == {"error": "history_trimmed"} and valid["state"] == "valid"
    assert (allowed["first"], len(allowed["events"]), allowed["stored"]) == (4, 1001, [])
    erasure = {"from": 1004, "to": 1004, "cause": "erasure"}
    assert allowed["gaps"][:2] == [{"from": 1, "to": 3, "cause": "retention"}, erasure]
    assert loaded["gaps"][:2] == [{"from": 3, "to": 3, "cause": "retention"}, erasure]


def a_snapshot_may_cover_what_was_trimmed(s: Stage) -> None:
    s.declare("stream", versioned=True, retention={"messages": 1})
    s.api.append(s.channel, "ann", 10, 20, 30, expected_version=0)
    eventually(lambda: s.api.load(s.channel, "ann").first == 3)
    too_old, enough = calls(
        s, *({"method": "update", "key": "ann", "snapshot": {"version": n, "state": "s"}} for n in (1, 2))
    )
    assert too_old == {"error": "history_trimmed"}
    assert (enough["state"], enough["events"], enough["gaps"]) == ("s", [[3, 30, None]], [])


def an_update_keeps_its_own_snapshots(s: Stage) -> None:
    def folds(*amounts: int, **options: object) -> list[Any]:
        made = ({"method": "fold", "key": "ann", "every": 2, "events": [{"payload": n}]} for n in amounts)
        return [call.get("error") or (call["state"], call["folded"]) for call in calls(s, *made, **options)]

    def refuse_snapshots(request: str, forward: Forward) -> tuple[int, Any]:
        refusal = 403, {"status": 403, "title": "Forbidden", "code": "forbidden", "detail": "no"}
        return refusal if request.startswith("POST") and ".snapshots" in request else forward()

    s.declare("stream", versioned=True)
    assert folds(1) == ["channel_not_found"]
    s.api.declare(s.channel + ".snapshots", kind="stream", policy={"versioned": True})
    s.api.publish(s.channel + ".snapshots", "not a snapshot", key="ann")
    assert folds(1, 2, 3, 4) == [([], 0), ([1], 1), ([1, 2], 2), ([1, 2, 3], 1)]
    _, snapshot = s.api.load(s.channel + ".snapshots", "ann").messages
    assert snapshot.payload == {"version": 2, "state": [1, 2], "basis": snapshot.payload["basis"]}
    with proxy(s.broker, refuse_snapshots) as url:
        assert folds(5, url=url) == [([1, 2, 3, 4], 2)]
    assert folds(6, 7) == [([1, 2, 3, 4, 5], 3), ([1, 2, 3, 4, 5, 6], 1)]
    erase(s, s.api.load(s.channel, "ann").messages[2].fields)
    assert s.api.load(s.channel + ".snapshots", "ann").messages[-1].payload == snapshot.payload
    assert folds(8) == ["history_trimmed"]


def an_update_notices_an_erasure_after_its_load(s: Stage) -> None:
    def erase_first(request: str, forward: Forward) -> tuple[int, Any]:
        if request.startswith("POST") and doomed:
            erase(s, doomed.pop())
        return forward()

    s.declare("stream", versioned=True)
    doomed = [s.api.append(s.channel, key, 100, 1, expected_version=0)[0] for key in ("bob", "ann")]
    update = {"method": "update", "events": [DEPOSIT]}
    with proxy(s.broker, erase_first) as url:
        refused, allowed = calls(s, update | {"key": "ann"}, update | {"key": "bob", "allowTrimmed": True}, url=url)
    assert refused["error"] == "history_trimmed" and s.api.load(s.channel, "ann").version == 2
    assert (allowed["events"], allowed["stored"]) == ([[2, 1, None]], [3])


def a_partly_erased_history_is_not_decided_on(s: Stage) -> None:
    s.declare("stream", versioned=True)
    s.api.declare(s.channel + ".snapshots", kind="stream", policy={"versioned": True})
    erase(s, s.api.append(s.channel, "ann", 100, -70, 5, expected_version=0)[1])
    snapshot = {"version": 3, "state": 105, "basis": s.api.load(s.channel, "ann").basis}  # lacks the erased event
    update = {"method": "update", "key": "ann", "events": [DEPOSIT]}
    fold = {"method": "fold", "key": "ann", "every": 1, "events": [{"payload": 1}]}
    load = {"method": "load", "key": "ann", "from": 1}
    *refused, loaded, allowed = calls(
        s, update, update | {"snapshot": snapshot}, fold, book(1), load, update | {"allowTrimmed": True}
    )
    assert [call["error"] for call in refused] == ["history_trimmed"] * 4
    assert (len(loaded["events"]), len(allowed["events"]), allowed["stored"]) == (2, 2, [4])

    s.api.call("POST", "/v1/erase", {"channel": s.channel, "routingKey": "ann"})
    anew = calls(s, fold, fold, fold, book(1), book(1), update)
    assert [call["stored"] for call in anew] == [[6], [7], [8], [9], [10], [11]]
    erase(s, s.api.load(s.channel, "ann").messages[0].fields)
    assert [call["error"] for call in calls(s, update, fold)] == ["history_trimmed"] * 2


def snapshots_go_on_after_an_erasure(s: Stage) -> None:
    def fold(key: str, **options: object) -> dict[str, Any]:
        return {"method": "fold", "key": key, "every": 2, "events": [{"payload": 10}], **options}

    s.declare("stream", versioned=True)
    s.api.declare(s.channel + ".snapshots", kind="stream", policy={"versioned": True})
    for key in "ann", "bob", "eve":
        erase(s, s.api.append(s.channel, key, 10, 0, 10, expected_version=0)[1])
    allowed = [fold("ann", allowErased=True), fold("bob", allowTrimmed=True)]
    *_, refused = calls(s, *allowed, fold("ann", explain=True))
    assert refused["error"] == "history_trimmed" and "allowerased" in refused["text"].lower().replace("_", "")

    s.call("PATCH", "channels/{name}", {"policy": {"retention": {"messages": 2}}})
    eventually(lambda: s.api.load(s.channel, "eve").first == 4)
    s.call("PATCH", "channels/{name}", {"policy": {"retention": {"messages": 100}}})
    for note in s.api.append(s.channel, "ann", 0, 0, expected_version=4):  # they follow her snapshot
        erase(s, note)
    ann, bob, eve = calls(s, *allowed, fold("eve", allowErased=True, explain=True))
    assert ann["state"] == bob["state"] == [10] * 3
    assert eve["error"] == "history_trimmed" and "allow" not in eve["text"].lower()


def a_snapshot_from_before_an_erasure_is_not_stored(s: Stage) -> None:
    def erase_first(request: str, forward: Forward) -> tuple[int, Any]:
        if request.startswith("POST") and ".snapshots" in request:
            erase(s, doomed)
        return forward()

    s.declare("stream", versioned=True)
    s.api.declare(s.channel + ".snapshots", kind="stream", policy={"versioned": True})
    doomed, _ = s.api.append(s.channel, "ann", 100, 1, expected_version=0)
    with proxy(s.broker, erase_first) as url:
        [seen] = calls(s, {"method": "fold", "key": "ann", "every": 2, "events": [{"payload": 1}]}, url=url)
    assert seen["stored"] == [3] and s.api.load(s.channel, "ann").partly_erased
    assert s.api.load(s.channel + ".snapshots", "ann").version == 0


def each_attempt_gets_the_saved_state(s: Stage) -> None:
    def lose_once(request: str, forward: Forward) -> tuple[int, Any]:
        if request.startswith("POST") and rivals:
            s.api.publish(s.channel, rivals.pop(), key="ann")
        return forward()

    s.declare("stream", versioned=True)
    s.api.append(s.channel, "ann", 100, expected_version=0)
    rivals, snapshot = [1], {"version": 1, "state": {"balance": 100}}
    with proxy(s.broker, lose_once) as url:
        [seen] = calls(s, {"method": "update", "key": "ann", "snapshot": snapshot, "events": [DEPOSIT]}, url=url)
    assert (seen["state"], seen["stored"]) == ({"balance": 100}, [3])


def book(amount: int, key: str = "ann", **more: object) -> dict[str, Any]:
    """An update with a cache. It refuses to overdraw, with an error or quietly, and spoils the state that it gets."""
    return {"method": "book", "key": key, "amount": amount, "events": [DEPOSIT | {"payload": amount}], **more}


def cached(
    s: Stage,
    *made: dict[str, Any],
    before: Mapping[int, Callable[[], object]] | None = None,
    loaded: list[int] | None = None,
    **options: object,
) -> tuple[list[Any], str]:
    """Returns what the calls have seen, and their requests: L for a load, A for an append and x for a refused one.

    :param before: by the index of a request, what happens just before it.
    :param loaded: gets the number of messages that each load has returned.
    """

    def serve(request: str, forward: Forward) -> tuple[int, Any]:
        (before or {}).get(len(requests), lambda: None)()
        response = forward()
        requests.append("L" if request.startswith("GET") else "A" if response[0] < 400 else "x")
        if requests[-1] == "L" and loaded is not None:
            loaded.append(len(response[1]["messages"]))
        return response

    requests: list[str] = []
    with proxy(s.broker, serve) as url:
        return calls(s, *made, url=url, **options), "".join(requests)


def a_cache_saves_the_loads(s: Stage) -> None:
    s.declare("stream", versioned=True)
    seen, requests = cached(s, book(100), book(-70), book(5), book(-70), book(-70, quietly=True), book(-35))
    assert requests == "LA A A L L A".replace(" ", "")
    assert [call.get("error") or call["stored"] for call in seen] == [[1], [2], [3], "overdrawn", [], [4]]
    assert [call["states"] for call in seen[:4]] == [[[]], [[100]], [[100, -70]], [[100, -70, 5]] * 2]
    event = s.api.load(s.channel, "ann").messages[1]
    as_loaded = [2, event.id, 1, "ann", event.fields["publishedAt"], "application/json", DEPOSIT["headers"]]
    assert seen[2]["last"] == as_loaded


def a_cached_refusal_is_checked(s: Stage) -> None:
    s.declare("stream", versioned=True)
    deposits = {2: lambda: s.api.publish(s.channel, 100, key="ann")}
    seen, requests = cached(s, book(1), book(-70), before=deposits)
    assert (requests, seen[1]["states"], seen[1]["stored"]) == ("LALA", [[1], [1, 100]], [3])


def a_cache_notices_a_changed_history(s: Stage) -> None:
    def recreate() -> None:
        s.api.call("DELETE", "/v1/channels/{name}", name=s.channel, force=True)
        s.declare("stream", versioned=True)
        s.api.append(s.channel, "bob", 2, expected_version=0)

    s.declare("stream", versioned=True)
    changes = {3: lambda: erase(s, s.api.load(s.channel, "ann").messages[0].fields), 7: recreate}
    seen, requests = cached(s, book(100), book(1), book(-70), book(100, "bob"), book(-70, "bob"), before=changes)
    assert requests == "LA A xL LA xL".replace(" ", "")
    assert (seen[2]["states"], seen[2]["error"]) == ([[100, 1]], "history_trimmed")
    assert (seen[4]["states"], seen[4]["error"]) == ([[100], [2]], "overdrawn")


def a_shared_key_is_loaded_first(s: Stage) -> None:
    def rival() -> None:
        s.api.publish(s.channel, 0, key="ann")

    s.declare("stream", versioned=True)
    _, requests = cached(s, *[book(1)] * 6, before={2: rival, 5: rival})
    assert requests == "LA xLA LA LA LA A".replace(" ", "")


def an_outdated_cache_loads_only_what_it_lacks(s: Stage) -> None:
    def rival() -> None:
        s.api.publish(s.channel, 7, key="ann")

    def erase_elsewhere() -> None:
        erase(s, s.api.append(s.channel, "bob", 1, expected_version=0)[0])

    s.declare("stream", versioned=True)
    s.api.append(s.channel, "ann", *[0] * 20, expected_version=0)
    loaded, changes = list[int](), {2: rival, 4: rival, 7: erase_elsewhere}
    seen, requests = cached(s, book(1), book(2), book(3), book(4), before=changes, loaded=loaded)
    assert (requests, loaded) == ("LA xLxLA LA LA".replace(" ", ""), [20, 1, 1, 0, 0])
    assert [state[20:] for state in seen[1]["states"]] == [[1], [1, 7], [1, 7, 7]]
    assert seen[3]["states"] == [[0] * 20 + [1, 7, 7, 2, 3]]


def a_cache_that_is_far_behind_starts_from_a_snapshot(s: Stage) -> None:
    def rival(events: int, snapshot: bool = False) -> None:
        s.api.append(s.channel, "ann", *[1] * events, expected_version=s.api.load(s.channel, "ann").version)
        if snapshot:
            store_snapshot(s, "ann", s.api.load(s.channel, "ann").version)

    s.declare("stream", versioned=True)
    s.api.declare(s.channel + ".snapshots", kind="stream", policy={"versioned": True})
    add = {"method": "add", "key": "ann", "events": [{"payload": 1}]}  # with a snapshot every 5 events
    loaded, changes = list[int](), {3: lambda: rival(1), 6: lambda: rival(50, snapshot=True), 10: lambda: rival(4)}
    seen, requests = cached(s, *[add] * 4, before=changes, loaded=loaded)
    assert [call["state"] for call in seen] == [0, 2, 53, 58]
    assert (requests, loaded) == ("LLA xLA LLLA LLLAA".replace(" ", ""), [0, 0, 1, 2, 1, 0, 4, 1, 5])
    assert s.api.load(s.channel + ".snapshots", "ann").messages[-1].payload["state"] == 58


def a_cache_notices_the_erasure_of_a_trimmed_event(s: Stage) -> None:
    def trim_and_erase() -> None:
        s.call("PATCH", "channels/{name}", {"policy": {"retention": {"messages": 1}}})
        eventually(lambda: s.api.load(s.channel, "ann").first == 2)
        erase(s, first)

    s.declare("stream", versioned=True)
    [first] = s.api.append(s.channel, "ann", 100, expected_version=0)
    seen, _ = cached(s, book(1), book(-70), before={2: trim_and_erase})
    assert seen[1]["error"] == "history_trimmed" and s.api.load(s.channel, "ann").version == 2


def a_partly_erased_key_is_cached_for_those_who_allow_it(s: Stage) -> None:
    s.declare("stream", versioned=True)
    first, second, _ = s.api.append(s.channel, "ann", 10, 20, 30, expected_version=0)
    erase(s, second)
    allowed = book(1, allowErased=True)
    seen, requests = cached(s, allowed, allowed, allowed, book(1), before={3: lambda: erase(s, first)})
    assert requests == "LA A xLA L".replace(" ", "")
    assert [call["states"][-1] for call in seen[:3]] == [[10, 30], [10, 30, 1], [30, 1, 1]]
    assert seen[3] == {"error": "history_trimmed"}


def updates_of_one_key_take_turns(s: Stage) -> None:
    def requests_of(call: dict[str, Any]) -> str:
        call = call | {"key": uuid.uuid4().hex}
        seen, requests = cached(s, call, call | {"times": 8})
        assert sorted(version for each in seen for version in each["stored"]) == [*range(1, 10)]
        return requests

    # On a busy machine, a turn may take more than a second, after which the next one rightly begins.
    s.declare("stream", versioned=True)
    eventually(lambda: requests_of({"method": "update", "events": [DEPOSIT]}) == "LA" * 9)
    eventually(lambda: requests_of(book(1)) == "LA" + "A" * 8)


def the_updates_behind_a_long_turn_still_take_turns(s: Stage) -> None:
    def conflicts() -> int:
        call, stalls = {"method": "update", "key": uuid.uuid4().hex, "events": [DEPOSIT], "times": 8}, [1.5]
        seen, requests = cached(s, call, before={1: lambda: time.sleep(stalls.pop() if stalls else 0)})
        assert sorted(version for each in seen for version in each["stored"]) == [*range(1, 9)]
        return requests.count("x")

    s.declare("stream", versioned=True)
    eventually(lambda: conflicts() == 1)  # on a busy machine, other turns may be long too


def an_update_inside_a_decision_waits_only_for_its_key_and_not_for_ever(s: Stage) -> None:
    def nest(outer: str, inner: str, **options: object) -> tuple[list[Any], str]:
        update, run = {"method": "update", "events": [DEPOSIT]}, uuid.uuid4().hex
        nested = update | {"key": outer + run, "inner": update | {"key": inner + run, **options}}
        # The first call loads the client's code, which could otherwise use up the outer turn.
        seen, requests = cached(s, update | {"key": run}, nested)
        return [call.get("stored") or call["error"] for call in seen[1:]], requests.removeprefix("LA")

    s.declare("stream", versioned=True)
    assert nest("ann", "ann") == ([[1], [2]], "L LA xLA".replace(" ", ""))
    assert nest("ann", "bob") == ([[1], [1]], "LLAA")
    # An inner call that waits for the outer turn times out before its load. A busy machine may shorten that wait.
    eventually(lambda: nest("ann", "ann", timeout=50) == (["timeout", [1]], "LA"))
    eventually(lambda: nest("ann", "bob", timeout=500)[1].count("L") == 2)


def a_cache_forgets(s: Stage) -> None:
    s.declare("stream", versioned=True)
    _, requests = cached(s, *(book(1, key) for key in "ababacab"), cache={"maxKeys": 2})
    assert requests == "LA LA A A A LA A LA".replace(" ", "")
    _, requests = cached(s, book(1), book(1), before={1: lambda: time.sleep(0.01)}, cache={"ttl": 1})
    assert requests == "LALA"


def a_repeated_update_with_a_cache_returns_its_first_result(s: Stage) -> None:
    s.declare("stream", versioned=True)
    first = book(5, dedupId="c", events=[DEPOSIT] * 2)
    repeats = book(5, dedupId="c"), book(5, dedupId="c", events=[DEPOSIT] * 3), book(7, dedupId="c")
    seen, _ = cached(s, first, *(call for repeat in repeats for call in (repeat, book(-99, quietly=True))))
    assert [call["stored"] for call in seen] == [[1, 2], *[[1, 2], []] * 3]


def a_state_that_can_change_needs_a_clone_function(s: Stage) -> None:
    own = {"method": "update", "key": "ann", "snapshot": {"version": 1, "state": {"balance": 1}}, "events": [DEPOSIT]}
    seen, requests = cached(s, *(call | {"noClone": True, "explain": True} for call in (book(1), own)))
    assert ["clone" in call["text"].lower() for call in seen] == [True, True] and requests == ""


def spend(key: str, *payloads: object) -> dict[str, Any]:
    """An update with snapshots of {"balance": 0, "card": {"frozen": False}}. After the amount 0, it raises frozen."""
    return {"method": "spend", "key": key, "events": [{"payload": payload} for payload in payloads], "explain": True}


def an_event_that_the_fold_refuses_is_not_stored(s: Stage) -> None:
    s.declare("stream", versioned=True)
    s.api.declare(s.channel + ".snapshots", kind="stream", policy={"versioned": True})
    wrong = book(1, events=[DEPOSIT, {"payload": "five"}], explain=True)
    seen = calls(s, wrong, book(1), wrong, book(2), spend("ann", 5, "five"), spend("ann", 3))
    assert [call["stored"] for call in seen[1::2]] == [[1], [2], [3]]
    assert ["not stored: fold" in call["text"] for call in seen[::2]] == [True] * 3
    assert [event.payload for event in s.api.load(s.channel, "ann").messages] == [1, 2, 3]


def store_snapshot(s: Stage, key: str, state: object, *fields: str) -> None:
    """Stores the snapshot of a program whose initial state has these fields."""
    history = s.api.load(s.channel, key)
    payload = {"version": history.version, "state": state, "basis": history.basis}
    s.api.publish(s.channel + ".snapshots", payload | {"initialFields": [f"state.{f}" for f in fields]}, key=key)


def a_snapshot_of_another_type_is_replaced(s: Stage) -> None:
    s.declare("stream", versioned=True)
    s.api.declare(s.channel + ".snapshots", kind="stream", policy={"versioned": True})
    frozen, fields = {"card": {"frozen": True}, "balance": 100}, ("balance", "card", "card.frozen")
    snapshots: dict[str, tuple[Any, ...]] = {
        "healthy": (frozen, *fields),
        "added": ({"balance": 100}, "balance"),
        "nested": ({"balance": 100, "card": {}}, "balance", "card"),
        "removed": (frozen | {"limit": 0}, *fields, "limit"),
        "renamed": ({"balance": 100, "card": {"blocked": True}}, "balance", "card", "card.blocked"),
    }
    for key, snapshot in snapshots.items():
        s.api.append(s.channel, key, 100, 0, expected_version=0)
        store_snapshot(s, key, *snapshot)
    seen = calls(s, *(spend(key, -1) for key in [*snapshots] * 2))
    assert [(call["state"], call["error"]) for call in seen] == [(frozen, "frozen")] * 10
    healthy = 2 if s.client == "go" else 0  # Go also replaces a snapshot that does not list the fields of a Go type
    assert [call["folded"] for call in seen] == [healthy, 2, 2, 2, 2] + [0] * 5


def a_snapshot_whose_events_are_gone_can_be_converted(s: Stage) -> None:
    snapshots = s.channel + ".snapshots"
    s.declare("stream", versioned=True, retention={"messages": 1})
    s.api.declare(snapshots, kind="stream", policy={"versioned": True})
    s.api.append(s.channel, "behind", 100, expected_version=0)
    store_snapshot(s, "behind", {"balance": 100}, "balance")
    s.api.append(s.channel, "behind", 20, expected_version=1)
    s.api.append(s.channel, "ann", 100, 20, expected_version=0)
    eventually(lambda: s.api.load(s.channel, "ann").first == 2)
    store_snapshot(s, "ann", {"balance": 120}, "balance")
    refused, behind = calls(s, spend("ann", -1), spend("behind", -1))
    assert behind["error"] == "history_trimmed" and "convert" not in behind["text"]
    assert refused["error"] == "history_trimmed" and "it lacks state.card" in refused["text"]
    assert f'load the last message of key "ann" in {snapshots}, change its "state"' in refused["text"]

    payload = s.api.load(snapshots, "ann").messages[-1].payload
    payload["state"]["card"] = {"frozen": False}
    s.api.publish(snapshots, payload, key="ann")
    assert calls(s, spend("ann", -1)) == [{"state": payload["state"], "folded": 0, "stored": [3]}]


def no_conversion_is_advised_after_an_erasure(s: Stage) -> None:
    s.declare("stream", versioned=True)
    s.api.declare(s.channel + ".snapshots", kind="stream", policy={"versioned": True})
    s.api.append(s.channel, "ann", 100, expected_version=0)
    store_snapshot(s, "ann", {"balance": 100}, "balance")
    erase(s, s.api.append(s.channel, "ann", -70, expected_version=1)[0])
    [refused] = calls(s, spend("ann", -1))
    assert refused["error"] == "history_trimmed" and "convert" not in refused["text"]


def a_replacement_survives_a_lost_response(s: Stage) -> None:
    def lose_the_first_response(_: str, forward: Forward) -> tuple[int, Any] | None:
        responses.append(forward())
        return responses[-1] if len(responses) > 1 else None

    responses: list[tuple[int, Any]] = []
    s.declare()
    s.publish("", key="ann")
    messages = [{"key": key, "value": str(n)} for n, key in enumerate(["ann", "bob", "bob", ""])]
    with proxy(s.broker, lose_the_first_response) as url:
        ann, _, bob, keyless = s.start("replace", messages=messages, url=url).says(4, "replaced", "result")
    waiting = [(m["messageId"], m["payload"], m["state"]) for m in s.call("GET", "queues/{name}/messages")["messages"]]
    assert (waiting, keyless) == ([(ann, 0, "delayed"), (bob, 2, "delayed")], "invalid_field")


SCENARIOS = [
    events_have_their_own_headers,
    a_lost_response_stores_nothing_twice,
    a_snapshot_saves_loading_until_an_erasure,
    a_basis_tells_old_snapshots_from_new_ones,
    a_repeated_update_returns_its_first_result,
    overlapping_updates_get_the_same_result,
    a_trimmed_history_is_not_decided_on,
    a_snapshot_may_cover_what_was_trimmed,
    an_update_keeps_its_own_snapshots,
    an_update_notices_an_erasure_after_its_load,
    a_partly_erased_history_is_not_decided_on,
    snapshots_go_on_after_an_erasure,
    a_snapshot_from_before_an_erasure_is_not_stored,
    each_attempt_gets_the_saved_state,
    a_cache_saves_the_loads,
    a_cached_refusal_is_checked,
    a_cache_notices_a_changed_history,
    a_shared_key_is_loaded_first,
    an_outdated_cache_loads_only_what_it_lacks,
    a_cache_that_is_far_behind_starts_from_a_snapshot,
    a_cache_notices_the_erasure_of_a_trimmed_event,
    a_partly_erased_key_is_cached_for_those_who_allow_it,
    updates_of_one_key_take_turns,
    the_updates_behind_a_long_turn_still_take_turns,
    an_update_inside_a_decision_waits_only_for_its_key_and_not_for_ever,
    a_cache_forgets,
    a_repeated_update_with_a_cache_returns_its_first_result,
    a_state_that_can_change_needs_a_clone_function,
    an_event_that_the_fold_refuses_is_not_stored,
    a_snapshot_of_another_type_is_replaced,
    a_snapshot_whose_events_are_gone_can_be_converted,
    no_conversion_is_advised_after_an_erasure,
    a_replacement_survives_a_lost_response,
]

# These store a snapshot and also erase. The broker refuses all snapshots during an erasure, so the clients take turns.
# Any erasure also makes the cache load a partly erased key anew, which would change the count of requests.
IN_TURN = [
    a_partly_erased_key_is_cached_for_those_who_allow_it,
    an_update_keeps_its_own_snapshots,
    snapshots_go_on_after_an_erasure,
    no_conversion_is_advised_after_an_erasure,
]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_event_sourcing(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    stages = [Stage(client, broker, name, tmp_path) for client in CLIENTS]
    for group in [[stage] for stage in stages] if scenario in IN_TURN else [stages]:
        together(scenario, group)
