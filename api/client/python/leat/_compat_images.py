"""Records what an object contains, so that a change can be noticed."""

from __future__ import annotations

import copy
import copyreg
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, cast

from leat._compat_copies import ATOMIC


class Image:
    """The deep content of an object at one moment. It raises for an object that cannot be copied."""

    def __init__(self, value: Any) -> None:
        self.resets: list[Callable[[], object]] = []
        self.seen: dict[int, tuple[int, Any]] = {}
        """by id: the number of each part that was read, and the part, so that its id is not used again"""
        self.content = self._read(value)
        """equal for an object and its deep copy, unless they have sets of objects that compare by identity"""

    def restore(self) -> None:
        """Gives the object and its parts their content back, as far as it is in attributes and containers."""
        for reset in self.resets:
            with suppress(Exception):  # the caller checks the result
                reset()

    def _read(self, value: Any) -> object:
        if isinstance(value, ATOMIC):
            return value
        if id(value) in self.seen:
            return ..., self.seen[id(value)][0]
        kind, read = cast(Any, type(value)), self._read
        if kind is weakref.ref:
            return id(value)
        if hasattr(kind, "__deepcopy__") and copy.deepcopy(value) is value:  # all copies share it anyway
            return value if kind.__hash__ else id(value)
        if kind.__hash__ in (None, object.__hash__):  # the others count by their value alone
            self.seen[id(value)] = len(self.seen), value
        if isinstance(value, dict | set):
            self.resets += value.clear, partial(value.update, dict(value) if isinstance(value, dict) else set(value))
        elif isinstance(value, list | deque | bytearray):
            self.resets += value.clear, partial(value.extend, list(value))
        if kind in (list, tuple):
            return tuple(map(read, value))
        if kind in (dict, set, frozenset):
            return frozenset(map(read, value.items() if kind is dict else value))
        reduced = copyreg.dispatch_table[kind](value) if kind in copyreg.dispatch_table else value.__reduce_ex__(4)
        attributes = attributes_of(value)
        self.resets.append(partial(set_attributes, value, attributes))
        parts = [[*part] if isinstance(part, Iterator) else part for part in reduced]
        if kind.__reduce__ is object.__reduce__ and kind.__getstate__ is object.__getstate__:
            parts[2:3] = [dict(attributes)]
        return read(parts)


def attributes_of(value: Any) -> dict[str, Any]:
    """Returns the attributes and slots of an object. Reading a cached property is no change, so those are left out."""
    state: Any = object.__getstate__(value) or {}
    found = {**(state[0] or {}), **state[1]} if isinstance(state, tuple) else dict(state)
    return {name: found[name] for name in found if not isinstance(getattr(type(value), name, None), cached_property)}


def set_attributes(value: Any, attributes: dict[str, Any]) -> None:
    current = attributes_of(value)
    for name in current.keys() - attributes.keys():
        object.__delattr__(value, name)
    for name, member in attributes.items():
        if current.get(name, ...) is not member:
            object.__setattr__(value, name, member)


def content_of(value: Any) -> object:
    """Returns the content of an object's Image, or something unique if it has none."""
    try:
        return Image(value).content
    except Exception:
        return object()
