"""Publishing and cancelling inside a database transaction of the application."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from datetime import datetime
from typing import Any, TypedDict

from leat._causes import Causes, causes_of
from leat._drivers import adapter_for
from leat._history import key_of
from leat._long_waits import Watched
from leat._payload import dumps, encode
from leat._psycopg import is_async
from leat._sqlalchemy import report_if_lost
from leat._tracing import with_trace
from leat._transaction import watched
from leat._transport import Transport
from leat._values import Duration, Key, duration, moment, seconds

PUBLISH = """
select leat.publish(%s::text, decode(%s::text, 'base64'), %s::text, %s::text::jsonb, %s::text, %s::smallint,
    coalesce(%s::text::timestamptz, clock_timestamp() + %s::text::interval),
    coalesce(%s::text::timestamptz, clock_timestamp() + %s::text::interval),
    %s::text, %s::bigint[]) as id
from set_config('leat.client', %s::text, true)"""
"""leat.publish takes the client's name from a setting"""

Statement = tuple[str, tuple[object, ...]]


class TxOptions(TypedDict, total=False):
    """See AsyncClient.publish."""

    key: Key
    headers: Mapping[str, Any] | None
    content_type: str | None
    priority: int
    delay: Duration | None
    deliver_at: datetime | None
    ttl: Duration | None
    expires_at: datetime | None
    dedup_id: Key | None
    caused_by: Causes | None


def publish_statement(
    client: Transport,
    channel: str,
    payload: Any,
    *,
    key: Key = "",
    headers: Mapping[str, Any] | None = None,
    content_type: str | None = None,
    priority: int = 0,
    delay: Duration | None = None,
    deliver_at: datetime | None = None,
    ttl: Duration | None = None,
    expires_at: datetime | None = None,
    dedup_id: Key | None = None,
    caused_by: Causes | None = None,
) -> Statement:
    """Returns the statement that stores the same message as publish would."""
    delay, ttl = seconds("delay", delay or 0), seconds("ttl", ttl or 0)  # "0s" is none, as it is for the broker
    if delay < 0 or ttl < 0:
        raise ValueError("delay and ttl must not be negative")
    if (delay and deliver_at) or (ttl and expires_at):
        raise ValueError("give either delay or deliver_at, and either ttl or expires_at")
    causes, their_log = causes_of(client, caused_by)
    content = encode(payload, content_type, with_trace({**their_log, **(headers or {})}))
    if "payload" in content:
        data, default_type = base64.b64encode(dumps(payload).encode()).decode(), "application/json"
    else:
        data, default_type = content["payloadBase64"], "application/octet-stream"
    return PUBLISH, (
        channel,
        data,
        key_of(key or ""),
        dumps(content.get("headers", {})),
        content_type or default_type,
        priority,
        moment("deliver_at", deliver_at),
        duration("delay", delay or None),
        moment("expires_at", expires_at),
        duration("ttl", ttl or None),
        key_of(dedup_id) if dedup_id else None,
        causes or None,
        client._name or "",
    )


def cancel_statement(queue: str, key: Key) -> Statement:
    return "select leat.cancel(%s::text, %s::text) as id", (queue, key_of(key or ""))


def execute(tx: Any, statement: Statement) -> int:
    """Runs a statement in the application's transaction, and returns the number in its column id."""
    adapter = adapter_for(tx)
    if adapter._asynchronous if adapter else is_async(tx):
        raise TypeError("an asynchronous connection needs an AsyncClient")
    if adapter:
        with Watched():
            return id_in(adapter.query(*statement)[0])
    if not hasattr(tx, "fetchone"):
        with tx.cursor() as cursor:
            return execute(cursor, statement)
    with Watched():
        tx.execute(*statement)
        return result_of(statement, tx, tx.fetchone())


async def execute_async(tx: Any, statement: Statement) -> int:
    if adapter := adapter_for(tx):
        return id_in((await watched(adapter.query, *statement))[0])
    if not is_async(tx):
        return execute(tx, statement)
    with Watched():
        cursor = await tx.execute(*statement)
        return result_of(statement, cursor, await cursor.fetchone())


def result_of(statement: Statement, cursor: Any, row: Any) -> int:
    (text, (channel, *_)), id = statement, id_in(row)
    call = f"publish_tx (message {id} in {channel})" if text is PUBLISH else f"cancel_tx (in {channel})"
    report_if_lost(cursor, call)
    return id


def id_in(row: Any) -> int:
    """The connection's row factory decides what a row is."""
    return int(row["id"] if isinstance(row, Mapping) else row if isinstance(row, int) else row[0])
