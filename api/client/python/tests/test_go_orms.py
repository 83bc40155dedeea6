"""The scenarios of test_transactions.py and test_time_limits.py for Go's database/sql, GORM, sqlx, bun and ent."""

from pathlib import Path

import pytest
from conftest import LEAT, Broker
from test_contract import CLIENTS, DRIVERS, Stage
from test_time_limits import LIMITS, each_library_gets_past_a_slow_batch, require
from test_transactions import an_effect_happens_once_and_whole


@pytest.mark.skipif("go" not in CLIENTS, reason="the Go client was not chosen")
def test_go_orms(broker: Broker, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(DRIVERS, "orms", [LEAT.with_name("clients") / "orms"])
    Stage("orms", broker, name, tmp_path).play(an_effect_happens_once_and_whole)


@pytest.mark.skipif("go" not in CLIENTS, reason="the Go client was not chosen")
@pytest.mark.parametrize("limit", LIMITS)
def test_a_slow_batch(limit: str, broker: Broker, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(DRIVERS, "orms", [LEAT.with_name("clients") / "orms"])
    require(limit, broker)
    Stage("orms", broker, name, tmp_path).play(lambda s: each_library_gets_past_a_slow_batch(s, limit))
