"""The adapter for Django's connection, and the renewal of its connections between messages."""

from __future__ import annotations

import selectors
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from typing import Any

from leat._adapter import IN_TRANSACTION, Adapter, is_idle, overriding, to_its_end
from leat._errors import Nack, Stop, decisive
from leat._psycopg import Psycopg
from leat._transaction import ROLLED_BACK, causes


def connections() -> list[Any]:
    """Returns Django's connections of this thread. There are none unless the program uses Django."""
    if "django.db" not in sys.modules:
        return []
    import django.conf
    import django.db

    if not django.conf.settings.configured:
        return []
    return list(django.db.connections.all(**({"initialized_only": True} if django.VERSION >= (4, 1) else {})))


@cache
def with_django(kind: Any) -> Any:
    """Returns a cursor class that also has the attributes of Django's connection, since effects use it as either."""

    def attribute(self: Any, name: str) -> Any:
        return getattr(vars(self).get("_django"), name)

    return type(kind.__name__, (kind,), {"__getattr__": attribute})


class Django(Psycopg):
    """Works in an atomic block, which is a savepoint if the application has one open."""

    def __init__(self, owner: Any) -> None:
        super().__init__(owner, owner.connection)
        self.connection = owner
        self.block: Any = None
        self.joined = False

    async def begin(self) -> None:
        from django.db.transaction import atomic

        owner, self.driver = self.connection, None
        self.joined, block = owner.in_atomic_block, atomic(owner.alias)
        block._from_testcase = True  # as TestCase does, to allow atomic(durable=True) inside
        self._repeatable = not self.joined and (owner.connection is None or is_idle(owner.connection))
        block.__enter__()
        self.block, self.driver = block, owner.connection

    async def commit(self) -> None:
        owner = self.connection
        if owner.needs_rollback:  # the block would roll back without an error
            raise RuntimeError(ROLLED_BACK)
        if self._tx.committed and owner.savepoint_ids:
            owner.savepoint_ids[-1] = None  # the application's own commit has removed the savepoint
        block, self.block = self.block, None
        block.__exit__(None, None, None)
        if not self.joined and not owner.get_autocommit():
            owner.commit()
        elif self.joined and not self._tx.nested:
            if stopped := bool(self._tx.stop) and will_commit(owner):
                owner.savepoint_ids[:] = [None] * len(owner.savepoint_ids)  # or an inner block would undo the effect
            if not any(owner.savepoint_ids):
                commit_if_handled(owner, stopped)

    async def rollback(self) -> None:
        owner, block, self.block = self.connection, self.block, None
        if block:
            savepoint = owner.savepoint_ids and owner.savepoint_ids[-1]
            block.__exit__(RuntimeError, None, None)
            if savepoint and owner.needs_rollback:  # the effect has ended the transaction, so the outer block fails too
                self.driver.rollback()
        if self.driver is None or self.driver.closed or self.driver is not owner.connection:
            raise ConnectionError("the database connection is lost")
        if not self.joined and not owner.get_autocommit():
            owner.rollback()

    def close(self) -> None:
        try:
            self.connection.close()
        finally:
            if block := self.block:  # Django connects again only when the block has ended
                self.block = None
                block.__exit__(RuntimeError, None, None)

    @contextmanager
    def lend(self) -> Iterator[Any]:
        restart = partial(to_its_end, self.restart)
        with super().lend() as cursor, overriding(self.connection, commit=lambda: None, rollback=restart):
            yield cursor

    def cursor(self) -> Any:
        cursor = self.driver.cursor()
        cursor.__class__, cursor._django = with_django(cursor.__class__), self.connection
        return cursor

    def _nested(self) -> Adapter:
        return self

    def _discard(self) -> None:
        self.close()

    async def _commit_unless_aborted(self, id: int) -> None:
        return None


def will_commit(owner: Any) -> bool:
    """Returns whether the outermost atomic block is known to commit at its end, which that of a TestCase does not."""
    blocks = getattr(owner, "atomic_blocks", None)  # since Django 4.1
    return bool(blocks and owner.commit_on_exit and not getattr(blocks[0], "_from_testcase", True))


def commit_if_handled(owner: Any, stopped: bool) -> None:
    """Makes the application's atomic block commit up to here if Stop or a discard ends it.

    The message will not return then. What the block does after this point is rolled back, as the application expects.

    :param stopped: whether the effect has raised Stop. Then this holds however the block ends.
    """

    def rollback() -> None:
        restore()
        outcome = decisive(sys.exception() or Exception())
        handled = isinstance(outcome, Stop) or (isinstance(outcome, Nack) and outcome.action == "discard")
        same_block = any(restore in hook for hook in owner.run_on_commit)  # not so after a lost connection
        if not ((handled or stopped) and same_block):
            owner.rollback()
            return
        try:
            owner.savepoint_rollback(here)
            del owner.run_on_commit[hooks:]
            owner.commit()
        except Exception as error:  # the block would swallow an error of Django, and the message would be acked
            owner.close()
            raise RuntimeError(f"the effect of an inbox could not be committed: {error}") from error

    def restore() -> None:
        vars(owner).pop("rollback", None)

    here = owner.savepoint()
    owner.rollback = rollback
    owner.on_commit(restore)
    hooks = len(owner.run_on_commit)


async def renew_after(error: BaseException) -> None:
    """Follows the failure of an async handler, whose queries run in a thread that it shares with others."""
    if (db := sys.modules.get("django.db")) and any(isinstance(cause, db.Error) for cause in causes(error)):
        from asgiref.sync import sync_to_async

        with suppress(Exception):
            await sync_to_async(renew)()


def renew() -> None:
    """Closes the connections of this thread that are broken, or older than a positive CONN_MAX_AGE.

    It precedes and follows each handler. Django itself does so only around requests, and Celery around tasks.
    """
    for owner in connections():
        with suppress(Exception):  # the next query reports it
            if owner.connection is None or owner.in_atomic_block:
                continue
            if owner.vendor == "postgresql":
                driver = owner.connection
                if driver.closed or has_input(driver):
                    owner.errors_occurred = True  # makes Django test it
                elif not owner.autocommit and (is_idle(driver) or driver.info.transaction_status == IN_TRANSACTION):
                    continue  # the application's transactions may span messages
            # The default of 0 would cost a login for each message, and lose the settings of the session.
            if not owner.settings_dict["CONN_MAX_AGE"] and not owner.settings_dict["OPTIONS"].get("pool"):
                owner.close_at = None
            owner.close_if_unusable_or_obsolete()


def has_input(driver: Any) -> bool:
    """Returns whether the server has written to an idle connection, as it does when it ends the session."""
    with selectors.DefaultSelector() as selector:
        selector.register(driver.fileno(), selectors.EVENT_READ)
        return bool(selector.select(0))
