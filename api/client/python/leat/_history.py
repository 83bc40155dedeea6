"""The messages of a routing key in a versioned stream."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from datetime import date, time, timedelta
from enum import Enum
from typing import Any

from leat._errors import Error
from leat._message import Message, read
from leat._payload import PayloadError, dumps
from leat._transport import Transport
from leat._values import Key, jsonable
from leat.types import KeyGap, KeyPage, Published


class EventData:
    """A payload for append or update, with headers or a content type of its own."""

    __slots__ = ("content_type", "headers", "payload")

    def __init__(self, payload: Any, headers: Mapping[str, Any] | None = None, content_type: str | None = None) -> None:
        self.payload, self.headers, self.content_type = payload, headers or {}, content_type


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The state of a key at a version, which the application has derived and stored."""

    version: int
    state: Any
    basis: str | None = None
    """of the History from which the state was derived. Without it, the snapshot is ignored if it might predate an
    erasure in the key, a restore, or the stream's recreation."""


@dataclass(frozen=True, slots=True)
class History:
    """The messages of a routing key in a versioned stream."""

    version: int
    """of the key; 0 if it is new"""
    first: int
    """the lowest version that the stream keeps; above 1 if retention has removed messages"""
    messages: list[Message]
    gaps: list[KeyGap] = field(default_factory=list)
    """the versions that were asked for and have no message, with the cause"""
    snapshot: Snapshot | None = None
    """the state that the messages follow; None if there is none, or it is no longer valid"""
    basis: str | None = field(default=None, compare=False)
    """to store in a Snapshot that is derived from this history; None after from_version"""
    state: Any = None
    """in an update with snapshots: the state of the key after all its messages"""
    before_gap: bool = False
    """whether the key may have had later versions, because a gap in the log follows its last message"""
    partly_erased: bool = False
    """whether some events of the key were erased. A key that was erased whole begins anew"""


def is_trimmed(history: History) -> bool:
    """Returns whether retention has removed events on which the key's state depends."""
    return any(gap["cause"] == "retention" for gap in history.gaps)


def refusal_of(history: History, stream: str, key: str, allow_erased: bool) -> Error | None:
    """Returns the error for an update of a history that lacks events."""
    lacks = f"has removed a part of the history of {key} in {stream}"
    if is_trimmed(history):
        return Error("history_trimmed", f"retention {lacks}")
    if history.partly_erased and not allow_erased:
        advice = "If the decision does not need the erased events, pass allow_erased=True"
        return Error("history_trimmed", f"an erasure {lacks}. {advice}")
    return None


def key_of(key: object) -> str:
    """Returns the text of a key, so that a URL and a JSON body name the same one."""
    if isinstance(key, Enum | date | time | timedelta):
        key = jsonable(key)
    if key is None or isinstance(key, bool | bytes | list | tuple | dict):
        raise TypeError(f"key must be a str or a UUID, not {key!r}")
    return str(key)


def read_event(fields: Any, log: str) -> Message:
    """Builds a stored event from the broker's JSON."""
    event, error = read(fields, log=log)
    if error:
        raise naming(event, error) from error.__cause__
    return event


def decode_event(decode: Callable[[Message], Message], event: Message) -> Message:
    """Applies a decoder to a stored event."""
    try:
        return decode(event)
    except PayloadError as error:
        raise naming(event, error) from error.__cause__


def naming(event: Message, error: PayloadError) -> PayloadError:
    """Returns an error that also says which event could not be decoded."""
    return PayloadError(f"key {dumps(event.key)}, version {event.version}: {error}")


async def load_from(client: Transport, stream: str, key: str, version: int) -> History:
    history, _ = await load_pages(client, stream, key, version)
    return history


async def load_after(
    client: Transport, stream: str, key: str, snapshot: Snapshot | None, dedup_id: Key | None = None
) -> tuple[History, list[Published]]:
    history, appended = await load_pages(client, stream, key, 1, snapshot or Snapshot(0, None), dedup_id)
    return (history if snapshot else replace(history, snapshot=None)), appended


async def load_pages(
    client: Transport,
    stream: str,
    key: str,
    version: int,
    snapshot: Snapshot | None = None,
    dedup_id: Key | None = None,
    one_page_of: int | None = None,
) -> tuple[History, list[Published]]:
    """Joins the pages of a key from a version on, or those after a snapshot.

    It stops at a page that reports the append with the dedup id, and returns the result of that too.

    :param one_page_of: stops after the first page, which has at most so many messages.
    """
    messages: list[Message] = []
    gaps: list[KeyGap] = []
    start, limit = version, min(one_page_of or 1000, 1000)
    while True:
        query = {"name": stream, "routingKey": key, "limit": limit, "dedupId": f"{dedup_id}" if dedup_id else None}
        if snapshot and start == version:
            query |= {"snapshot": snapshot.version, "basis": snapshot.basis}
        else:
            query["from"] = start
        page: KeyPage = await client._fetch("GET", "/v1/streams/{name}/keys/-", query, None, 300, "messages")
        if start == version:
            first, basis, valid = page["first"], page.get("basis"), snapshot if page.get("snapshotValid") else None
            erased = False
        elif not page["first"] <= start <= page["version"]:  # retention or erasure invalidated the earlier pages
            start, messages, gaps = version, [], []
            continue
        gaps += page.get("gaps") or ()
        erased |= page.get("partlyErased", False)
        messages += (read_event(fields, client._log) for fields in page["messages"])
        if "next" not in page or "appended" in page or one_page_of:
            before_gap = page.get("beforeGap", False)
            history = History(page["version"], first, messages, gaps, valid, basis, None, before_gap, erased)
            return history, list(page.get("appended") or ())
        start = page["next"]
