"""Each kind of connection that the Python client accepts, and what tests do with it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

import psycopg
import psycopg2
from psycopg.conninfo import conninfo_to_dict
from psycopg.rows import dict_row, scalar_row
from psycopg2.extras import RealDictCursor

from leat._adapter import settled


@dataclass
class Mode:
    """A connection of psycopg. Its methods take what an effect gets."""

    connect: Callable[[str], Any]
    block: Callable[[Any], Any] | None = None
    """returns a context manager of the connection, in which the inbox is called"""
    skips: tuple[str, ...] = ()
    """parts of the names of the scenarios that cannot hold"""

    async def execute(self, tx: Any, statement: str) -> None:
        await settled(tx.execute(statement))
        if statement.startswith("select") and hasattr(tx, "pgresult"):
            await settled(tx.fetchall())  # a pipeline waits only then

    async def call(self, tx: Any, method: str) -> None:
        await settled(getattr(tx.connection, method)())

    async def new_cursor(self, tx: Any) -> Any:
        connection = tx.connection
        await settled(tx.close())
        return connection.cursor()

    def closed(self, connection: Any) -> bool:
        return bool(getattr(connection, "closed", False))

    def entered(self, connection: Any) -> Any:
        return self.block(connection) if self.block else nullcontext()


class Orm(Mode):
    async def call(self, tx: Any, method: str) -> None:
        await settled(getattr(tx, method)())

    async def new_cursor(self, tx: Any) -> Any:
        return tx


class Django(Orm):
    async def execute(self, tx: Any, statement: str) -> None:
        with tx.cursor() as cursor:
            cursor.execute(statement)

    async def call(self, tx: Any, method: str) -> None:
        import django.db

        getattr(django.db.connection, method)()


class SQLAlchemy(Orm):
    async def execute(self, tx: Any, statement: str) -> None:
        from sqlalchemy import text

        await settled(tx.execute(text(statement)))


class Asyncpg(Orm):
    async def call(self, tx: Any, method: str) -> None:
        await (tx.close() if method == "close" else tx.execute(method))

    def closed(self, connection: Any) -> bool:
        return bool(connection.is_closed())


def psycopg2_in_autocommit(url: str) -> Any:
    connection = psycopg2.connect(url, cursor_factory=RealDictCursor)
    connection.autocommit = True
    return connection


def login(url: str) -> dict[str, Any]:
    given = conninfo_to_dict(url)
    return {"database": given["dbname"], **{name: given[name] for name in ("user", "password", "host", "port")}}


def django_connection(url: str, **more: object) -> Any:
    """Points Django's default connection at a database. A process has only one set of settings."""
    import django.conf
    import django.db

    if not django.conf.settings.configured:
        django.conf.settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql"}})
        django.setup()
    names = {"NAME" if name == "database" else name.upper(): value for name, value in login(url).items()}
    django.db.connection.close()
    django.db.connection.settings_dict.update({"CONN_MAX_AGE": 0, **names, **more})
    return django.db.connection


def atomic(_: Any) -> Any:
    import django.db.transaction

    return django.db.transaction.atomic()


@cache
def engine(driver: str, url: str, asynchronous: bool = False) -> Any:
    import sqlalchemy.ext.asyncio

    create = sqlalchemy.ext.asyncio.create_async_engine if asynchronous else sqlalchemy.create_engine
    return create(f"postgresql+{driver}://", connect_args=login(url) if driver != "psycopg" else conninfo_to_dict(url))


def session(driver: str, url: str) -> Any:
    from sqlalchemy.orm import Session

    return Session(engine(driver, url))


def scoped_session(url: str) -> Any:
    import sqlalchemy.orm

    return sqlalchemy.orm.scoped_session(sqlalchemy.orm.sessionmaker(engine("psycopg2", url)))


def async_session(url: str) -> Any:
    from sqlalchemy.ext.asyncio import AsyncSession

    return AsyncSession(engine("asyncpg", url, True))


def async_scoped_session(url: str) -> Any:
    import sqlalchemy.ext.asyncio

    factory: Any = partial(async_session, url)
    return sqlalchemy.ext.asyncio.async_scoped_session(factory, asyncio.current_task)


def asyncpg_connection(url: str) -> Any:
    import asyncpg

    return asyncpg.connect(**login(url))


def modes_of(kind: Any) -> dict[str, Mode]:
    return {
        "psycopg": Mode(partial(kind.connect, row_factory=scalar_row, prepare_threshold=0)),
        "autocommit": Mode(partial(kind.connect, autocommit=True, row_factory=dict_row)),
        "pipeline": Mode(kind.connect, kind.pipeline, ("outlasts a time limit",)),  # an open pipeline is never idle
    }


UNDEFERRED = ("commits and fails",)
"""the commit method of psycopg 2 cannot be replaced"""
IN_BLOCK = ("commits unnoticed", "commits, begins again")
"""a real commit removes the inbox's savepoint, and the last commit is the application's own"""
PLAIN = modes_of(psycopg.Connection) | {
    "psycopg2": Mode(psycopg2.connect, skips=UNDEFERRED),
    "psycopg2-autocommit": Mode(psycopg2_in_autocommit, skips=UNDEFERRED),
    "django": Django(django_connection),
    "django-block": Django(django_connection, atomic, ("commits unnoticed and is refused",)),
    "session": SQLAlchemy(scoped_session),
    "session-block": SQLAlchemy(partial(session, "psycopg"), lambda session: session.begin(), IN_BLOCK),
    "connection": SQLAlchemy(lambda url: engine("psycopg", url).connect()),
}
ASYNCHRONOUS = modes_of(psycopg.AsyncConnection) | {
    "asyncpg": Asyncpg(asyncpg_connection),
    "asyncpg-block": Asyncpg(asyncpg_connection, lambda connection: connection.transaction(), IN_BLOCK),
    "session": SQLAlchemy(async_session),
    "connection": SQLAlchemy(lambda url: engine("psycopg", url, True).connect()),
}
