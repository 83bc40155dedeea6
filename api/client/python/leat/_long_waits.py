"""Warns when one of the client's own statements waits for the application's database for a minute.

It cancels nothing, because the connection and its limits are the application's. A blocking call cannot look at a clock,
so one thread watches all statements. It ends when it finds none.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
import time

log = logging.getLogger("leat")

WARN_AFTER = 60.0
LOOK_EVERY = 5.0
WARNING = (
    "a statement has waited for the database for a minute: it is blocked, or its host has vanished, "
    "which the connection notices only with TCP keep-alives and tcp_user_timeout"
)

waits: dict[Watched, float] = {}
"""when each running statement began, until it is reported"""
watching = threading.Lock()
"""held for as long as the thread runs"""


class Watched:
    """A context manager around one statement."""

    def __enter__(self) -> None:
        waits[self] = time.monotonic()
        if not sys.is_finalizing() and watching.acquire(blocking=False):
            try:
                threading.Thread(target=watch, args=(watching,), name="leat", daemon=True).start()
            except RuntimeError:  # there are too many threads, or Python is exiting
                watching.release()

    def __exit__(self, *_: object) -> None:
        waits.pop(self, None)


def watch(lock: threading.Lock) -> None:
    """Gets its own lock, because under gevent it outlives a fork, after which the child has another."""
    while True:
        try:
            threading.Event().wait(LOOK_EVERY)  # the application's tests may have replaced time.sleep
            report()
        finally:
            lock.release()
        # A statement that begins after this check finds the lock free, and starts another thread.
        if not waits or lock is not watching or not lock.acquire(blocking=False):
            return


def report() -> None:
    for statement, began in waits.copy().items():
        if time.monotonic() - began >= WARN_AFTER and waits.pop(statement, None) is not None:
            log.warning(WARNING)


def forget_parent() -> None:
    """A child process has neither the thread nor the statements of its parent."""
    global watching
    watching = threading.Lock()
    waits.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=forget_parent)
