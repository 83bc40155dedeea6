from __future__ import annotations

import base64
import random
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Generic

from leat._payload import Embedded, PayloadError, decode
from leat._payload import dumps as dumps

if TYPE_CHECKING:  # type checkers know this module, whose TypeVar has a default before Python 3.13
    from typing_extensions import TypeVar

    Payload = TypeVar("Payload", default=Any, covariant=True)
else:
    from typing import TypeVar

    Payload = TypeVar("Payload")


@dataclass(frozen=True, slots=True)
class Message(Generic[Payload]):
    """A message that a handler gets. With a decoder, annotate it with the payload's type: `Message[Order]`."""

    payload: Payload
    """the JSON value; a str, if one was published with another content type; otherwise bytes. With a decoder, what
    that has returned"""
    key: str
    """the routing key"""
    headers: dict[str, Any]
    id: int
    attempt: int
    """in a queue: 1 for the first delivery"""
    offset: int
    """in a stream: the message's index, from 0. A parked message has that of its original"""
    epoch: int
    """in a stream: the offset is valid as long as the stream has this epoch"""
    fields: Any
    """the raw fields from the broker: a types.Delivery or a types.StreamMessage"""
    raw: bytes = field(default=b"", repr=False, compare=False)
    """the payload, byte for byte"""
    generation: int = 0
    """with a replication point: its generation at the delivery. A commit that names it cannot undo a reset"""
    reader: str = field(default="", compare=False)
    """with a point that is no group: identifies the subscription. A commit that names it fails after a takeover"""
    stream: str = field(default="", compare=False)
    """in a subscription: the name of the stream"""
    log: str = field(default="", compare=False)
    """the ID of the log to which id and offset belong"""

    @property
    def version(self) -> int:
        """in a versioned stream: the number of the message among those of its key, from 1. A parked message has that of
        its original"""
        return int(self.fields.get("version", 0))

    @property
    def caused_by(self) -> list[int]:
        """the ids of the messages that caused this one"""
        return list(self.fields.get("causedBy", ()))

    @staticmethod
    def of(fields: Any, epoch: int = 0, log: str = "") -> Message:
        """Builds a message from the broker's JSON. Raises PayloadError."""
        message, error = read(fields, epoch, log=log or fields.get("log", ""))
        if error:
            raise error
        return message


def read(
    fields: Any, epoch: int = 0, generation: int = 0, reader: str = "", stream: str = "", log: str = ""
) -> tuple[Message, PayloadError | None]:
    """Makes a message of fields. If it cannot be decoded, it has the raw payload, and comes with the error."""
    content = fields.get("payload")
    if "payloadBase64" in fields:
        raw = base64.b64decode(fields["payloadBase64"])
    else:
        raw = (content.text if isinstance(content, Embedded) else dumps(content)).encode()
    try:
        for name in "headers", "payload":
            if isinstance(fields.get(name), Embedded):
                fields[name] = fields[name].get()
        headers, payload, error = fields.get("headers") or {}, fields.get("payload"), None
        if "payloadBase64" in fields:
            payload = decode(raw, fields.get("contentType"), headers)
    except PayloadError as failure:
        headers, payload, error = {}, raw, failure
    key, id = fields["routingKey"], fields["messageId"]
    attempt, offset = fields.get("attempt", 0), fields.get("offset", 0)
    message = Message(payload, key, headers, id, attempt, offset, epoch, fields, raw, generation, reader, stream, log)
    return message, error


Handler = Callable[[Message], Awaitable[None] | None]
BatchHandler = Callable[[list[Message]], Awaitable[None] | None]


def pauses(first: float = 0.05, longest: float = 10) -> Iterator[float]:
    """Yields exponential backoff delays with jitter, so that clients do not all reconnect together."""
    pause = first
    while True:
        yield random.uniform(pause / 2, pause)
        pause = min(2 * pause, longest)
