"""The scenarios of test_transactions.py for Go's database/sql, GORM, sqlx, bun and ent."""

from pathlib import Path

import pytest
from conftest import LEAT, Broker
from test_contract import CLIENTS, DRIVERS, Stage
from test_transactions import an_effect_happens_once_and_whole


@pytest.mark.skipif("go" not in CLIENTS, reason="the Go client was not chosen")
def test_go_orms(broker: Broker, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(DRIVERS, "orms", [LEAT.with_name("clients") / "orms"])
    Stage("orms", broker, name, tmp_path).play(an_effect_happens_once_and_whole)
