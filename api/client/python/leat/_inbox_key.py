"""The rows by which an inbox knows a message. api/internal/apptx/doc.go explains them."""

from __future__ import annotations

import hashlib
from typing import Any, Literal, NamedTuple

from leat._message import Message

Role = Literal["exclusive", "origin", "copy", "shared"]
"""which messages write a row: only this one; this original and its copies; this copy and the failures in its queue;
or several"""


class Row(NamedTuple):
    text: str
    role: Role = "exclusive"
    decides: bool = True
    """whether the message is new only if this row is"""
    parked: bool = False
    """whether this is the key that a parked message has in its stream"""


def rows_of(message: Message | None, key: str | None) -> list[Row]:
    """Returns the rows for a business key, or else for a message. Those of a recalled copy decide with its mark."""
    mark = getattr(message, "headers", {}).get("leat-recall")
    recalled = bool(mark) and isinstance(mark, str)
    first, *others = message_rows(message, recalled) if message and key is None else [Row(str(key))]
    if not recalled:
        return [first, *others]
    marked = [Row(f"{row.text}#{mark}", row.role) for row in (first, *others) if row is first or row.role == "shared"]
    # The unmarked keys stop the original, should that come later.
    return [row._replace(decides=False) for row in (first, *others) if row is first or row.parked] + marked


def message_rows(message: Message, recalled: bool) -> list[Row]:
    """Returns a message's key, its own id if that is a copy's, and the rows that it shares with other messages."""
    fields = message.fields or {}
    origin = fields.get("originMessageId") or message.id
    own = [Row(str(message.id))] if origin != message.id else []
    if not message.stream and "publishedTo" not in fields:
        # Unless it is a delivery, its origin may be in any channel.
        return [Row(str(origin), "origin"), *own] if "receipt" in fields else [Row(str(message.id))]
    channel = message.stream or fields["channel"]
    in_channel = f"{origin}@{channel}"
    if not own:
        return [Row(in_channel), Row(str(origin), "shared")]
    deaths = deaths_of(message.headers)
    lines = describe_deaths(deaths, channel)
    shares_row = recalled or may_have_come_back(deaths, channel, fields.get("publishedTo", ""))
    shared = [Row(in_channel, "shared")] if shares_row else []
    match message.headers.get("leat-parked"):
        case {"stream": str(stream), "point": str(point)} if stream and point and stream != channel:
            if not lines:
                shared.append(Row(f"{origin}@{stream}", "shared", parked=True))
            lines.append(f"parked {point} {stream}")
    if not lines:
        return [Row(in_channel, "exclusive" if message.stream else "copy"), *own]
    digest = hashlib.sha256("\n".join(sorted(lines)).encode()).hexdigest()[:16]
    return [Row(f"{in_channel}/{digest}"), *own, *shared]


def deaths_of(headers: dict[str, Any]) -> list[dict[str, Any]]:
    """Returns the header leat-deaths, unless a publisher has put something else there."""
    deaths = headers.get("leat-deaths")
    types = {"queue": str, "reason": str, "at": str, "count": int}
    is_valid = isinstance(deaths, list) and all(
        isinstance(death, dict) and all(type(death.get(name)) is of and death[name] for name, of in types.items())
        for death in deaths
    )
    return deaths if is_valid and deaths else []


def describe_deaths(deaths: list[dict[str, Any]], channel: str) -> list[str]:
    """Returns a line for each of the deaths that have brought a message to its channel for the first time."""
    here = {n: death["at"] for n, death in enumerate(deaths) if death["queue"] == channel}
    lines = []
    for n, death in enumerate(deaths):
        if not here or death["at"] < min(here.values()):
            # The delay queue that has brought it here may also be in its retry loop.
            count = 1 if n < max(here, default=0) and death["reason"] == "expired" else death["count"]
            lines.append(f"{death['at']} {count} {death['reason']} {death['queue']}")
    return lines


def may_have_come_back(deaths: list[dict[str, Any]], channel: str, published_to: str) -> bool:
    """Returns whether a message has died in this channel, or a retry loop has led it back to all its subscribers."""
    return any(
        death["queue"] == channel
        or (n < len(deaths) - 1 and death["reason"] == "expired" and death.get("to") == published_to)
        for n, death in enumerate(deaths)
    )
