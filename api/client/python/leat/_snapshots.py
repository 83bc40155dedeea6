"""Snapshots that update loads and stores by itself."""

from __future__ import annotations

import copy
import json
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, fields, is_dataclass, replace
from typing import Any

from leat._compat_copies import copy_of
from leat._decoders import Decoder, converter
from leat._errors import Error
from leat._history import History, Snapshot
from leat._message import Message
from leat._payload import dumps
from leat._time_limit import TimeLimit
from leat._transport import Transport

log = logging.getLogger("leat")


@dataclass(frozen=True, slots=True)
class Snapshots:
    """How update derives the state of a key from its events, and where it keeps snapshots of that state."""

    stream: str
    """a versioned stream for the snapshots. Use a new one when the fold or the form of the state changes"""
    _: KW_ONLY
    fold: Callable[[Any, Message], Any]
    """returns the state after an event. It may change the state that it gets"""
    initial: Any = None
    """the state before the first event"""
    every: int = 100
    """the number of events after which a new snapshot is stored"""
    decode: Decoder | None = None
    """rebuilds a state from its JSON, if it is more than dicts, lists, strings and numbers. See decode of consume"""
    make_initial: Callable[[], Any] | None = None
    """returns a new state for a key, instead of initial. The client then copies no state for the fold"""

    def __post_init__(self) -> None:
        if self.every < 1:
            raise ValueError("every must be at least 1")
        if self.make_initial is not None and (self.initial is not None or not callable(self.make_initial)):
            raise TypeError("make_initial is a function that replaces initial")


class Folding:
    """The snapshots of one update."""

    def __init__(self, client: Transport, snapshots: Snapshots, key: str) -> None:
        self.client, self.snapshots, self.key = client, snapshots, key
        self.version = 0
        """of the key in the stream of snapshots"""
        self.fresh: object = None
        """the payload of a new snapshot"""
        self.loaded = ""
        """the JSON of the latest snapshot's state, if there is a make_initial"""

    async def load(self) -> Snapshot | None:
        """Returns the latest snapshot, unless it cannot be decoded."""
        query = {"name": self.snapshots.stream, "routingKey": self.key, "backwards": True, "limit": 1}
        page = await self.client.call("GET", "/v1/streams/{name}/keys/-", **query)
        self.version = page["version"]
        with suppress(Exception):  # also whatever the application's decode raises
            stored = page["messages"][0]["payload"]
            self.loaded = dumps(stored["state"]) if self.snapshots.make_initial else ""
            return Snapshot(int(stored["version"]), self._decode(stored["state"]), stored.get("basis"))
        return None

    def fold(self, history: History) -> History:
        """Adds the state to a history. It encodes a new snapshot now, before decide can change the state."""
        self.fresh = None  # that of an earlier attempt may have data that has been erased since
        if self.snapshots.make_initial:
            state = self._decode(json.loads(self.loaded)) if history.snapshot else self.snapshots.make_initial()
        else:
            state = copy.deepcopy(history.snapshot.state if history.snapshot else self.snapshots.initial)
        for event in history.messages:
            state = self.snapshots.fold(state, event)
        # A snapshot of a trimmed history would hide the gap from later updates.
        if len(history.messages) >= self.snapshots.every and all(gap["cause"] != "retention" for gap in history.gaps):
            try:
                text = dumps(Snapshot(history.version, state, history.basis)).encode()
                if not survives(state, self._decode(json.loads(text)["state"])):
                    raise ValueError("the state is not the same after encoding it as JSON: pass decode to Snapshots")
                self.fresh = json.loads(text)
            except Exception as error:
                log.warning("%s: the snapshot was not stored: %s", self.snapshots.stream, error)
        return replace(history, state=state)

    async def store(self, limit: TimeLimit) -> None:
        """Stores the new snapshot, if there is one. A failure only makes the next update load more events."""
        if self.fresh is None:
            return
        message = {"routingKey": self.key, "payload": self.fresh, "expectedVersion": self.version}
        body = dumps({"messages": [message]}).encode()
        names = {"name": self.snapshots.stream}
        try:
            await limit.run(lambda: self.client._send("POST", "/v1/channels/{name}/messages", names, body, 45))
        except Error as error:
            if error.code != "version_conflict":  # after a conflict, a concurrent update has stored one
                log.warning("%s: the snapshot was not stored: %s", self.snapshots.stream, error)

    def _decode(self, state: Any) -> Any:
        decode = self.snapshots.decode
        # An unknown field shows that the snapshot is of another form of the state, so the events have to be folded.
        return converter(decode, ignore_unknown=False)(state, dumps(state).encode()) if decode else state


def isolated(history: History, clone: Callable[[Any], Any]) -> History:
    """Returns a history with a copy of its snapshot, so that decide cannot change the application's."""
    if not history.snapshot:
        return history
    snapshot: Any = copy.copy(history.snapshot)  # keeps the application's own class
    state = clone(original := snapshot.state)
    try:
        object.__setattr__(snapshot, "state", state)
    except AttributeError:  # a named tuple, or a property without a setter
        if hasattr(snapshot, "_replace"):
            snapshot = snapshot._replace(state=state)
        else:
            snapshot = copy_of(snapshot, {id(original): state}, {})
    return replace(history, snapshot=snapshot)


def survives(value: Any, decoded: Any) -> bool:
    """Returns whether a value has kept its content and its classes. A Counter equals a dict, but behaves otherwise."""
    if type(value) is not type(decoded) or value != decoded:
        return False
    if isinstance(value, dict):
        return all(survives(member, decoded[name]) for name, member in value.items())
    if is_dataclass(value):
        return all(survives(getattr(value, field.name), getattr(decoded, field.name)) for field in fields(value))
    return not isinstance(value, list | tuple) or all(map(survives, value, decoded))
