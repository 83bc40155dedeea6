"""The entity cache, with which update decides without loading."""

from __future__ import annotations

import base64
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any

from leat._clones import require_clone
from leat._history import History, Snapshot, is_trimmed, load_pages
from leat._message import Message
from leat._payload import is_json, parse
from leat._snapshots import Snapshots, fold_new
from leat._transport import Transport
from leat._values import Duration, Key, seconds
from leat.types import Published

LOADS_AFTER_CONFLICT = 2
"""how many loads in a row have to find a key unchanged by other processes, before the cache is used for it again"""
ASSIGNED = "messageId", "originMessageId", "offset", "version", "publishedAt"
"""the fields of an event that the broker assigns"""


@dataclass(frozen=True, slots=True)
class Entity:
    """What a cache remembers of a key."""

    history: History
    """its state lacks its messages, which the last update has appended"""
    expires: float
    loads_due: int
    """the number of updates that still have to load first"""
    unsaved: int
    """the number of events after the latest snapshot"""


class EntityCache:
    """Remembers the states of keys, so that update can decide and append without loading first.

    The broker refuses an append that rests on an outdated state, and update then loads the events that it lacks.
    Threads may share a cache.
    """

    def __init__(
        self,
        *,
        fold: Callable[[Any, Message], Any] | None = None,
        initial: Any = None,
        snapshots: Snapshots | None = None,
        max_keys: int = 10_000,
        ttl: Duration = 300,
        make_initial: Callable[[], Any] | None = None,
        clone: Callable[[Any], Any] | None = None,
    ) -> None:
        """
        :param fold: returns the state after an event. It may change the state that it gets.
        :param initial: the state before the first event, which clone copies for each key.
        :param snapshots: instead of fold and initial. Loads then start at the latest snapshot.
        :param max_keys: the most keys to remember. The least recently used one is forgotten first.
        :param ttl: how long a state is used until the key is loaded anew, from its snapshot or its first event.
        :param make_initial: returns a new state for a key, instead of initial.
        :param clone: returns a copy of a state that shares nothing that fold or decide changes, as copy.deepcopy does.
            It is required unless every state is a scalar, such as a number, a string or None.
        """
        if make_initial is not None and (snapshots or initial is not None or not callable(make_initial)):
            raise TypeError("make_initial is a function that replaces initial and snapshots")
        if snapshots and fold is None and initial is None:
            fold, initial, make_initial = snapshots.fold, snapshots.initial, snapshots.make_initial
        elif snapshots or not callable(fold):
            raise TypeError("an EntityCache needs either fold and initial, or snapshots")
        require_clone(make_initial() if make_initial and not clone else initial, clone, "the EntityCache")
        self._fold, self._initial, self._snapshots = fold, initial, snapshots
        self._make_initial, self._clone = make_initial, clone
        self._max_keys, self._ttl = max_keys, seconds("ttl", ttl)
        if max_keys < 1 or self._ttl <= 0:
            raise ValueError("max_keys and ttl must be positive")
        self._entities: OrderedDict[tuple[str, str], Entity] = OrderedDict()
        """the least recently used first. Each operation on it is atomic, and a lock would not survive a fork"""

    def _copy(self, state: Any) -> Any:
        require_clone(state, self._clone, "the EntityCache")  # a fold may turn a scalar into something else
        return self._clone(state) if self._clone else state


class Caching:
    """The cache's part in one update. It takes the key's entry out, so that no other update sees it change."""

    def __init__(self, cache: EntityCache, stream: str, key: str) -> None:
        self.cache, self.name = cache, (stream, key)
        self.known = cache._entities.pop(self.name, None)
        """the latest entity whose state nothing has begun to change"""
        self.resuming: Entity | None = None
        """the one that resume goes on from. It never goes back, because a thread may still be changing its state after
        the update was cancelled"""
        self.entity: Entity | None = None
        """the entry to put back"""
        self.state: Any = None
        """a copy of the one that decide has got"""
        self.version = self.known.history.version if self.known else None
        """the last one that this process has seen"""
        self.loads_due = self.known.loads_due if self.known else 0

    def _usable(self) -> Entity | None:
        """Returns the known entity, unless it has expired or a snapshot is due."""
        known, snapshots = self.known, self.cache._snapshots
        if not known or known.expires < time.monotonic():
            return None
        return None if snapshots and known.unsaved >= snapshots.every else known

    def remembered(self, allow_erased: bool) -> History | None:
        """Returns the history to decide on without a load, if there is one."""
        known = self._usable()
        if not known or known.loads_due or (known.history.partly_erased and not allow_erased):
            return None
        self.known, self.resuming = None, known
        return known.history

    async def catch_up(self, client: Transport, dedup_id: Key | None) -> tuple[History, list[Published]] | None:
        """Loads the events that the known entity lacks. The broker checks it as it checks a snapshot.

        Returns None if the key has to be loaded anew. Otherwise the history is one for resume if resuming is set, or
        else the key's whole history.
        """
        self.entity = self.resuming = None
        if not (known := self._usable()):
            return None
        before, snapshots = known.history, self.cache._snapshots
        until_snapshot = snapshots.every - known.unsaved if snapshots else None
        start = Snapshot(before.version, None, before.basis)
        new, appended = await load_pages(client, *self.name, 1, start, dedup_id, until_snapshot)
        self.known = None
        if appended or not (new.snapshot or snapshots):
            return new, appended
        if not continues(before, new) or len(new.messages) == until_snapshot:
            return None
        self._note_load(new)
        self.resuming = replace(known, loads_due=self.loads_due, unsaved=known.unsaved + len(new.messages))
        events = before.messages + new.messages
        return replace(new, state=before.state, messages=events, gaps=before.gaps, partly_erased=before.partly_erased), []

    def resume(self, history: History) -> History:
        """Returns a history from remembered or catch_up as decide gets it."""
        assert self.resuming
        return self._keep(self.resuming, self._fold(history, history.state))

    def load(self, history: History) -> History:
        """Returns a loaded history as decide gets it. With snapshots, it has its state already."""
        cache, snapshots = self.cache, self.cache._snapshots
        self._note_load(history)
        self.known = None
        unsaved = len(history.messages) if snapshots and len(history.messages) < snapshots.every else 0
        entity = Entity(history, time.monotonic() + cache._ttl, self.loads_due, unsaved)
        return self._keep(entity, history if snapshots else self._fold(history, self._initial()))

    def _note_load(self, history: History) -> None:
        unchanged = self.version in (None, history.version)
        self.loads_due = max(self.loads_due - 1, 0) if unchanged else LOADS_AFTER_CONFLICT
        self.version = history.version

    def fold_new(self, events: Iterable[Message]) -> None:
        """Raises unless the cache could go on from the state that decide has got, with the events that it has returned."""
        state = fold_new(self.cache._fold, self.cache._copy(self.state), events)
        require_clone(state, self.cache._clone, "the EntityCache")

    def _initial(self) -> Any:
        cache = self.cache
        return cache._make_initial() if cache._make_initial else cache._copy(cache._initial)

    def _fold(self, history: History, state: Any) -> History:
        for event in history.messages:
            state = self.cache._fold(state, event)
        return replace(history, state=state)

    def _keep(self, entity: Entity, history: History) -> History:
        """Keeps a copy that decide cannot change. Later updates have to load a trimmed history again."""
        history = replace(history, messages=[], snapshot=None)
        self.state = self.cache._copy(history.state)
        if history.basis and not is_trimmed(history):
            kept = replace(history, state=self.state, gaps=[gap.copy() for gap in history.gaps], messages=[])
            self.known = self.entity = replace(entity, history=kept)
        return history

    def appended(self, stored: list[Published], request: bytes, log_id: str) -> None:
        """Adds the events of a request, as a load would return them. The broker dates no duplicate."""
        entity, self.entity = self.entity, None
        if not entity or not all("publishedAt" in result for result in stored):
            return
        with suppress(ValueError):  # a payload that Python cannot decode
            events = events_in(request, log_id, stored)
            history = replace(entity.history, version=events[-1].version, messages=events, before_gap=False)
            self.entity = replace(entity, history=history, unsaved=entity.unsaved + len(events))

    def close(self) -> None:
        """Puts the entry back, and forgets the oldest ones."""
        entities, now = self.cache._entities, time.monotonic()
        if self.entity:
            entities[self.name] = self.entity
        while entities:
            with suppress(KeyError, RuntimeError, StopIteration):  # another thread has changed the entries meanwhile
                if len(entities) <= self.cache._max_keys and next(iter(entities.values())).expires > now:
                    return
                entities.popitem(last=False)


def continues(before: History, new: History) -> bool:
    """Returns whether a history has all the events after a cached one, and none before them has changed.

    The broker only counts a key's erased events, so that is certain if the basis is the same, or if the key has never
    lost an event.
    """
    complete = new.snapshot is not None and new.version == before.version + len(new.messages)
    return complete and (new.basis == before.basis or (new.first == 1 and not new.partly_erased))


def provisional_results(version: int, count: int) -> list[dict[str, Any]]:
    """Returns what the broker might assign to the events that follow a version."""
    beyond_stored, now = 1 << 62, f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}"  # a fold may insist on ascending ids
    ids = ({"messageId": id, "originMessageId": id, "offset": id} for id in range(beyond_stored, beyond_stored + count))
    return [each | {"version": version + n, "publishedAt": now} for n, each in enumerate(ids, 1)]


def events_in(request: bytes, log_id: str, stored: Sequence[Any]) -> list[Message]:
    """Returns the events of a request with these results, as a load would."""
    events = []
    for n, sent in enumerate(parse(request.decode(), "messages")["messages"]):
        content_type = "application/json" if "payload" in sent else "application/octet-stream"
        fields: dict[str, Any] = {"contentType": content_type, "headers": {}}
        fields |= {name: value for name, value in sent.items() if not name.startswith(("expected", "dedupId"))}
        if "payload" in fields and not is_json(fields["contentType"]):  # the broker returns its text as bytes
            fields["payloadBase64"] = base64.b64encode(fields.pop("payload").text.encode()).decode()
        fields |= {name: stored[n][name] for name in ASSIGNED}
        events.append(Message.of(fields, log=log_id))
        events[-1].headers.pop("leat-log", None)  # the broker does not store it
    return events
