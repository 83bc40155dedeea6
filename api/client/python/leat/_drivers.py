"""Chooses the adapter for what the application passes as its connection. It imports no driver and no ORM."""

from __future__ import annotations

from typing import Any

from leat._adapter import Adapter
from leat._asyncpg import Asyncpg
from leat._django import Django, connections
from leat._psycopg import Psycopg, unwrapped
from leat._sqlalchemy import AsyncSQLAlchemy, SQLAlchemy

INSTEAD = {
    "sqlalchemy.Engine": "a Session, or a connection from its begin()",
    "sqlalchemy.AsyncEngine": "an AsyncSession, or a connection from its begin()",
    "sqlalchemy.sessionmaker": "a session that it has made",
    "sqlalchemy.async_sessionmaker": "a session that it has made",
    "sqlalchemy.SessionTransaction": "its session",
    "sqlalchemy.Transaction": "its connection",
    "flask_sqlalchemy.SQLAlchemy": "its session",
    "django.ConnectionHandler": "django.db.connection, or connections[alias]",
    "django.Atomic": "django.db.connection",
    "asyncpg.Pool": "a connection from its acquire()",
    "psycopg_pool.BasePool": "a connection from its connection()",
    "psycopg2.AbstractConnectionPool": "a connection from its getconn()",
}
"""what to pass in place of an object that has no transaction of its own"""
ACCEPTED = """a connection or cursor of psycopg, a connection of Django or asyncpg, \
a session or connection of SQLAlchemy, or a leat.Adapter"""


def kinds_of(given: Any) -> set[str]:
    """Returns the package and the name of each class of an object."""
    return {f"{kind.__module__.partition('.')[0]}.{kind.__name__}" for kind in given.__class__.__mro__}


def adapter_for(given: Any) -> Adapter | None:
    """Returns None for a cursor, or a connection with cursors like Django's. Raises TypeError for unknown objects."""
    if isinstance(given, Adapter):
        return given
    kinds = kinds_of(given)
    if kinds & {"sqlalchemy.scoped_session", "sqlalchemy.async_scoped_session"}:
        return adapter_for(given())
    if kinds & {"sqlalchemy.Session", "sqlalchemy.Connection"}:
        return SQLAlchemy(given)
    if kinds & {"sqlalchemy.AsyncSession", "sqlalchemy.AsyncConnection"}:
        return AsyncSQLAlchemy(given)
    if kinds & {"asyncpg.Connection", "asyncpg.PoolConnectionProxy"}:
        return Asyncpg(given)
    if (hasattr(given, "cursor") or hasattr(given, "fetchone")) and not hasattr(given, "fetchval"):
        return None
    raise refusal(given)


def refusal(given: Any) -> TypeError:
    instead = next((INSTEAD[kind] for kind in kinds_of(given) if kind in INSTEAD), ACCEPTED)
    return TypeError(f"a {type(given).__module__}.{type(given).__name__} cannot share a transaction: pass {instead}")


def adapt(given: Any) -> Adapter:
    """Returns the adapter that begins and commits transactions for an object."""
    if adapter := adapter_for(given):
        return adapter
    if kinds_of(given) & {"django.ConnectionProxy", "django.BaseDatabaseWrapper"}:
        if given.vendor != "postgresql":
            raise TypeError(f"this needs a connection of PostgreSQL, not of {given.vendor}")
        if owner := next((owner for owner in connections() if given == owner), None):
            return Django(owner)
    driver = unwrapped(given)
    if not hasattr(driver, "cursor_factory"):
        raise refusal(driver)
    # Django has to know of a transaction on its connection, even if the application has passed the driver's.
    owner = next((owner for owner in connections() if owner.connection is driver), None)
    return Django(owner) if owner else Psycopg(given, driver)
