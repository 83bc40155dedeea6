from __future__ import annotations

from pathlib import Path

import psycopg
import pytest
from conftest import Broker

import leat


def test_an_inbox_needs_its_table_and_then_four_round_trips(broker: Broker, tmp_path: Path) -> None:
    def once(id: int) -> None:
        message = leat.Message(None, "", {}, id, 1, 0, 0, {}, stream="orders", log="aa")
        assert inbox.once(connection, message, lambda cursor: cursor.execute("select"))

    inbox, trace = leat.Inbox("orders", "public.counted_inbox"), tmp_path / "trace"
    with leat.Client(broker.url) as client:
        url = client.call("GET", "/v1/status")["databaseUrl"]
    with psycopg.connect(url) as connection, trace.open("w") as file:
        with pytest.raises(psycopg.errors.UndefinedTable) as missing:
            once(1)
        assert "call its method create" in missing.value.__notes__[0]
        inbox.create(connection)
        once(1)
        connection.pgconn.trace(file.fileno())
        once(2)
        connection.pgconn.untrace()
    assert trace.read_text().count("ReadyForQuery") == 4
