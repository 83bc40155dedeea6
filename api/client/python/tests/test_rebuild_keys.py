"""The contract's scenarios for the rebuild of single keys. See test_projections.py.

The job "rebuild" has the projector's handler with its bug fixed: it ignores the header "do", and fails only for the header
"unfixed". Before it deletes the rows of a key, it waits for the file "gate", if the job has one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest
from conftest import Broker
from libraries import PLAIN
from test_contract import CLIENTS, Driver, Stage, eventually, together
from test_poison_messages import all_repaired, declare_holding
from test_projections import ReadModel

import leat
from leat._adapter import to_its_end

POINT = "streams/{name}/points/p"
WAITS = "select pid from pg_stat_activity where usename = '{0}' and wait_event_type = 'Lock'"


class Model(ReadModel):
    """Its table owners has the key of each message."""

    def __init__(self, s: Stage, versioned: bool = False, parks: bool = False, **point: object) -> None:
        super().__init__(s)
        s.call("PUT", POINT, {"from": "earliest", **point})
        if parks:
            s.call("PATCH", POINT, {"parkIn": s.channel + ".parked", "maxAttempts": 1})
        self.sql("create table {0}.owners (id bigint, key text); alter table {0}.owners owner to {0}")
        if versioned:
            s.call("PATCH", "channels/{name}", {"policy": {"versioned": True}})

    def publish(self, keys: Sequence[str], do: str = "", payload: object = 0, **headers: object) -> list[int]:
        """Publishes a message for each key. A string is a key for each letter."""
        messages = [{"payload": payload, "routingKey": key, "headers": {"do": do, **headers}} for key in keys]
        stored = self.stage.call("POST", "channels/{name}/messages", {"messages": messages})["messages"]
        ids = [message["messageId"] for message in stored]
        with psycopg.connect(self.url) as db:
            db.execute("insert into owners select * from unnest(%s::bigint[], %s::text[])", [ids, list(keys)])
        return ids

    def project(self) -> None:
        """Runs a projector until it has caught up."""
        projector = self.run()
        self.applied()
        projector.stop()

    def rows(self) -> list[int]:
        return self.sql("select id from {0}.applied order by id")

    def corrupt(self) -> None:
        self.sql("insert into {0}.applied select id from {0}.applied")

    def start(self, keys: Sequence[str], **options: object) -> Driver:
        return self.stage.start("rebuild", database=self.url, keys=list(keys), **options)

    def rebuild(self, keys: Sequence[str], **options: object) -> Any:
        return result_of(self.start(keys, **options))

    def start_gated(self, keys: str) -> Driver:
        """Returns a rebuild that holds the lock for its first key."""
        rebuild = self.start(keys, gate=str(self.stage.gate))
        rebuild.says(1, "delete", "key")
        return rebuild

    def fails(self, keys: str) -> str:
        rebuild = self.start(keys)
        assert rebuild.process.wait(60) != 0
        return rebuild.err.read_text()


def result_of(rebuild: Driver) -> Any:
    return rebuild.says(1, "rebuilt", "result")[0]


def a_key_is_rebuilt_up_to_where_the_projector_is(s: Stage, versioned: bool = False) -> None:
    model = Model(s, versioned, partitions=2)
    a1, b1, c1, a2, a3 = model.publish("abcaa")
    model.project()
    model.corrupt()
    model.sql("insert into {0}.owners values (-1, 'z'); insert into {0}.applied values (-1)")
    later = model.publish("ab")
    s.call("PATCH", POINT, {"partitions": 4})  # the stored offsets still have two

    rebuild = model.start("abaz", batches=True, batch=2)
    assert result_of(rebuild) == [3, {}] and model.rows() == [a1, b1, c1, c1, a2, a3]
    assert rebuild.said("batch", "size") == [2, 1, 1]
    versions = [1, 2, 3, 1] if versioned else [0] * 4
    assert rebuild.said("apply", "place") == [list(place) for place in zip([0, 3, 4, 1], versions, strict=True)]
    model.project()
    assert model.rebuild("c") == [1, {}] and model.rows() == [a1, b1, c1, a2, a3, *later]


def a_versioned_key_is_rebuilt_up_to_where_the_projector_is(s: Stage) -> None:
    a_key_is_rebuilt_up_to_where_the_projector_is(s, versioned=True)


def the_projector_waits_and_a_crash_changes_nothing(s: Stage) -> None:
    model = Model(s)
    ids = model.publish("ab")
    model.run()
    model.applied()
    model.corrupt()
    killed = model.start_gated("ab")
    killed.process.kill()
    assert model.rows() == sorted(ids * 2)

    rebuild = model.start_gated("ab")
    ids += model.publish("ab")
    eventually(lambda: model.sql(WAITS))
    s.gate.touch()
    assert result_of(rebuild) == [2, {}] and sorted(model.applied()) == ids


def filtered_and_erased_messages_are_left_out(s: Stage) -> None:
    model = Model(s, match={"headers": {"kind": "sale"}})
    model.publish("ab", kind="visit")
    a1, a2, b1, b2, _ = model.publish("aabbc", kind="sale")
    model.project()
    s.api.call("POST", "/v1/erase", {"channel": s.channel, "routingKey": "c"})
    s.api.call("POST", "/v1/erase", {"messageIds": [a1]})
    rebuild = model.start_gated("abc")
    s.api.call("POST", "/v1/erase", {"messageIds": [b1]})  # the rebuild has read this one already
    s.gate.touch()
    assert result_of(rebuild) == [3, {}] and model.rows() == [a2, b2]


def a_parked_key_is_refused_until_it_is_repaired(s: Stage) -> None:
    model = Model(s, parks=True)
    a1, b1 = model.publish("ab")
    [parked] = model.publish("a", "throw")  # it stays above the stored offset
    model.project()
    model.corrupt()
    assert model.rebuild("ab") == [1, {"a": "parked"}] and model.rows() == [a1, a1, b1]

    model.sql(f"insert into {{0}}.applied values ({parked})")
    s.call("POST", "queues/{name}.parked/purge")
    later = model.publish("a")
    assert model.rebuild("a") == [1, {}] and model.rows() == [a1, b1, parked]
    model.project()
    assert model.rows() == [a1, b1, parked, *later]


def a_repair_during_the_transaction_is_not_lost(s: Stage) -> None:
    model = Model(s, parks=True)
    ids = model.publish("a")
    model.project()
    ids += model.publish("a")
    rebuild = model.start_gated("a")
    assert s.call("POST", POINT + "/fail", {"offset": 1})["outcome"] == "parked"
    model.sql(f"insert into {{0}}.applied values ({ids[1]})")
    s.call("POST", "queues/{name}.parked/purge")
    s.gate.touch()
    assert result_of(rebuild) == [1, {}] and model.rows() == ids


def a_held_key_is_rebuilt_once_its_projector_has_repaired_it(s: Stage) -> None:
    model = Model(s)
    holding = {"hold": declare_holding(s), "inbox": "repairs"}
    a1, b1 = model.publish("ab")
    held = model.publish("a", "throw") + model.publish("a")  # they stay above the stored offset
    unfixed = model.run(**holding)
    model.applied()
    model.corrupt()
    assert model.rebuild("ab", **holding) == [1, {"a": "parked"}] and model.rows() == [a1, a1, b1]
    unfixed.stop()

    model.run(fixed=True, **holding)
    eventually(lambda: all_repaired(s))
    assert model.rebuild("a", **holding) == [1, {}] and model.rows() == [a1, b1, *held]
    later = model.publish("a")
    assert sorted(model.applied()) == [a1, b1, *held, *later]


def a_parked_message_counts_in_every_state(s: Stage) -> None:
    model = Model(s, parks=True)
    model.publish("abcd", "throw")
    model.project()
    _, delayed, dead = (d["receipt"] for d in s.call("POST", "queues/{name}.parked/poll", {"max": 3})["deliveries"])
    s.call("POST", "queues/{name}.parked/nack", {"receipts": [delayed], "delay": "1h"})
    s.call("POST", "queues/{name}.parked/nack", {"receipts": [dead], "action": "deadLetter"})
    assert model.rebuild("abcde") == [1, dict.fromkeys("abcd", "parked")]


def a_conflict_in_the_handler_repeats_the_transaction(s: Stage) -> None:
    model = Model(s)
    ids = model.publish("aa")
    model.project()
    model.corrupt()
    model.sql("""alter role {0} set default_transaction_isolation = serializable;
        create sequence {0}.inserts; grant usage on {0}.inserts to {0};
        create function {0}.conflict() returns trigger language plpgsql as $$ begin
            case nextval('{0}.inserts')
                when 2 then raise deadlock_detected;
                when 4 then raise serialization_failure;
                else return new;
            end case;
        end $$;
        create trigger conflict before insert on {0}.applied for each row execute function {0}.conflict()""")
    rebuild = model.start("a")
    assert result_of(rebuild) == [1, {}] and model.rows() == ids and rebuild.said("delete", "key") == ["a"] * 3


def any_routing_key_can_be_rebuilt(s: Stage, versioned: bool = False) -> None:
    keys = ["", "__proto__", ' a/b?%"\\\n', "*.#", "\u2028\U0001f600", "ü" * 127]
    model = Model(s, versioned, partitions=4)
    ids = model.publish(keys)
    model.project()
    model.corrupt()
    assert model.rebuild(keys * 2) == [len(keys), {}] and model.rows() == ids
    assert model.rebuild([]) == [0, {}]


def any_versioned_key_can_be_rebuilt(s: Stage) -> None:
    any_routing_key_can_be_rebuilt(s, versioned=True)


def a_restored_read_model_gets_nothing_that_will_come_again(s: Stage) -> None:
    model = Model(s)
    ids = model.publish("a")
    model.project()
    ids += model.publish("aa")
    s.call("POST", POINT + "/commit", {"offset": 2})
    assert model.rebuild("a") == [1, {}] and model.rows() == ids[:1]
    model.run()
    eventually(lambda: len(model.rows()) >= 3)
    assert model.applied() == ids


def trim(s: Stage, keep: int) -> None:
    s.call("PATCH", "channels/{name}", {"policy": {"retention": {"messages": keep}}})
    eventually(lambda: s.call("GET", "channels/{name}")["stream"]["first"])


def a_trimmed_key_is_refused(s: Stage, versioned: bool = False) -> None:
    model = Model(s, versioned)
    a1, a2, b1 = model.publish("aab")
    model.project()
    model.corrupt()
    trim(s, keep=2)
    if versioned:
        assert model.rebuild("ab") == [1, {"a": "trimmed"}] and model.rows() == [a1, a1, a2, a2, b1]
    else:
        assert model.rebuild("ab") == [0, {"a": "trimmed", "b": "trimmed"}] and len(model.rows()) == 6


def a_trimmed_versioned_key_is_refused(s: Stage) -> None:
    a_trimmed_key_is_refused(s, versioned=True)


def an_error_leaves_the_rows_alone(s: Stage) -> None:
    model = Model(s)
    ids = model.publish("ab") + model.publish("b", unfixed=True)
    assert "Start its projector first" in model.fails("a")
    model.project()
    model.corrupt()
    error = model.fails("ab")
    assert "no order 7" in error and "offset 2" in error and model.rows() == sorted(ids + ids[1:])

    s.call("DELETE", "channels/{name}?force=true")
    s.declare("stream")
    s.call("PUT", POINT, {"from": "earliest"})
    assert "other messages than those that were applied" in model.fails("a") and ids[0] in model.rows()


def histories_may_exceed_the_buffer(s: Stage) -> None:
    model = Model(s)
    ids = model.publish("ba")
    model.project()
    for _ in range(12):
        ids += model.publish("a" * 8, payload="x" * 900_000)
    ids += model.publish("b")
    s.call("POST", POINT + "/reset", {"from": "latest"})
    assert model.rebuild("ab") == [2, {}] and model.rows() == ids


SCENARIOS = [
    a_key_is_rebuilt_up_to_where_the_projector_is,
    a_versioned_key_is_rebuilt_up_to_where_the_projector_is,
    the_projector_waits_and_a_crash_changes_nothing,
    filtered_and_erased_messages_are_left_out,
    a_parked_key_is_refused_until_it_is_repaired,
    a_repair_during_the_transaction_is_not_lost,
    a_held_key_is_rebuilt_once_its_projector_has_repaired_it,
    a_parked_message_counts_in_every_state,
    a_conflict_in_the_handler_repeats_the_transaction,
    any_routing_key_can_be_rebuilt,
    any_versioned_key_can_be_rebuilt,
    a_restored_read_model_gets_nothing_that_will_come_again,
    a_trimmed_key_is_refused,
    a_trimmed_versioned_key_is_refused,
    an_error_leaves_the_rows_alone,
    histories_may_exceed_the_buffer,
]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_rebuild_keys(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


@dataclass
class Sale:
    total: int


def test_each_library_rebuilds_with_a_decoder(broker: Broker, name: str, tmp_path: Path) -> None:
    def scenario(s: Stage) -> None:
        model = Model(s)
        model.publish("aa", payload={"total": 7})
        model.project()
        for mode in (mode for mode in PLAIN.values() if not mode.block):

            def apply(tx: Any, sale: leat.Message, mode: Any = mode) -> None:
                to_its_end(mode.execute, tx, f"insert into applied values ({sale.payload.total})")

            def delete_rows(tx: Any, _: str, mode: Any = mode) -> None:
                to_its_end(mode.execute, tx, "delete from applied")

            model.corrupt()
            options: Any = {"connect": partial(mode.connect, model.url), "decode": Sale}
            result = s.api.rebuild_keys(s.channel, "p", apply, keys=["a"], delete_rows=delete_rows, **options)
            assert result == leat.RebuildResult(1, {}) and model.rows() == [7, 7]

    Stage("python", broker, name, tmp_path).play(scenario)


def test_a_string_is_no_list_of_keys(broker: Broker, name: str) -> None:
    with leat.Client(broker.url) as client, pytest.raises(TypeError, match="list of keys"):
        client.rebuild_keys(name, "p", print, keys="ann", delete_rows=print, connect=psycopg.connect)
