"""Copies of states, which keep a decision from changing a cache or the application's snapshot."""

from __future__ import annotations

import copy
from collections.abc import Callable
from dataclasses import replace
from datetime import date, time, timedelta
from enum import Enum
from numbers import Number
from typing import Any
from uuid import UUID

from leat._history import History, Snapshot

Clone = Callable[[Any], Any]

SCALARS = type(None), Number, str, bytes, Enum, UUID, date, time, timedelta
"""states that cannot change, and so need no copy"""


def require_clone(state: Any, clone: Clone | None, owner: str) -> None:
    """Raises if a state cannot be copied. owner is what takes the option clone."""
    if clone is None and not isinstance(state, SCALARS):
        raise TypeError(
            f"a state of the type {type(state).__qualname__} needs a clone function. For plain data, pass "
            f"clone=copy.deepcopy to {owner}. If the state has constants that compare by identity, as instances of a "
            "plain class do, pass a function that copies all but those"
        )
    if clone is not None and not callable(clone):
        raise TypeError("clone must be a function that copies a state")


def isolated(history: History, clone: Clone | None) -> History:
    """Returns a history with a copy of its snapshot, so that decide cannot change the application's."""
    if not history.snapshot:
        return history
    snapshot = copy.copy(history.snapshot)  # keeps the application's own class
    state = clone(snapshot.state) if clone else snapshot.state
    try:
        object.__setattr__(snapshot, "state", state)
    except AttributeError:  # a named tuple, or a property without a setter
        snapshot = Snapshot(snapshot.version, state, snapshot.basis)
    return replace(history, snapshot=snapshot)
