"""What docs/guides/frameworks.md says about migration tools, with the real Alembic."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import sqlalchemy
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from conftest import LEAT
from sqlalchemy.orm import sessionmaker

import leat
from leat.testing import Broker

ROOT = Path(__file__).parents[4]


def test_the_guide_moves_the_tables_out_of_alembics_sight(monkeypatch: pytest.MonkeyPatch) -> None:
    [move] = re.findall(r"```sql\n(.*?)```", (ROOT / "docs/guides/frameworks.md").read_text(), re.DOTALL)
    monkeypatch.setenv("LEAT_PROGRAM", str(LEAT))
    with Broker() as broker:
        url = sqlalchemy.make_url(broker.application_url).set(drivername="postgresql+psycopg")
        engine = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)
        sessions = sessionmaker(engine)
        projected: list[int] = []

        def process(schema: str) -> bool:
            """Runs a projector from the beginning, and returns whether an inbox takes an order for a new one."""

            def add(_: object, event: leat.Message) -> None:
                projected.append(event.payload)

            broker.client.call("PUT", "/v1/streams/sales/points/totals", {"from": "earliest"})
            broker.drain("sales", add, point="totals", connect=sessions, table=f"{schema}leat_offsets")
            broker.client.call("DELETE", "/v1/streams/sales/points/totals")
            inbox = leat.Inbox("billing", f"{schema}leat_inbox")
            with sessions() as session:
                inbox.create(session)
                return inbox.once(session, "order-1", lambda _: None)

        def dropped_by_alembic() -> set[str]:
            with engine.connect() as connection:
                changes = compare_metadata(MigrationContext.configure(connection), sqlalchemy.MetaData())
            return {table.name for _, table in changes}

        broker.client.declare("sales", kind="stream")
        broker.publish("sales", 1)
        assert process("") and dropped_by_alembic() == {"leat_inbox", "leat_offsets"}

        with engine.begin() as connection:
            connection.exec_driver_sql(move)
        broker.publish("sales", 2)
        assert not process("messaging.") and projected == [1, 2]
        assert dropped_by_alembic() == set()
