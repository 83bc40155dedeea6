"""The causes of published messages, and the flows that they make."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from leat._message import Message
from leat._transport import Transport

Causes = int | Message | Sequence[int | Message]
"""messages, or their ids"""


@dataclass(slots=True)
class Handling:
    """A call of a handler. Its message is the automatic cause of what is published meanwhile in this context."""

    client: Transport
    id: int | None
    """the handled message's id; None for a batch, and after the call, since tasks that it started keep its context"""
    log: str

    def __enter__(self) -> None:
        current.set(self)  # affects only this handler call, which has its own context

    def __exit__(self, *_: object) -> None:
        self.id = None


current: ContextVar[Handling | None] = ContextVar("leat.handling", default=None)


def id_of(name: str, message: object) -> int:
    """Returns the id of a message, or the id itself. name is the argument that has it, for errors."""
    if isinstance(message, Message):
        return message.id
    if isinstance(message, int):
        return message
    kind = type(message).__name__
    raise TypeError(f'{name} takes a Message or its id, such as the "messageId" that publish returns, not a {kind}')


def causes_of(client: Transport, given: Causes | None) -> tuple[list[int], dict[str, Any]]:
    """Returns the causes that the caller has named, or else the message of the running handler.

    The second result is the header that names their log, if that is known. Another log does not look them up.
    """
    call = current.get()
    causes: list[Any] = []
    if given is not None:
        causes = [*given] if isinstance(given, Iterable) and not isinstance(given, str | bytes | Mapping) else [given]
    # Only for the same broker and user: ids are per broker, and another user may lack the right to
    # name the cause.
    elif call and call.id and client._auto_cause and call.client._identity == client._identity:
        causes = [call.id]
    ids = [id_of("caused_by", cause) for cause in causes]
    logs = {cause.log for cause in causes if isinstance(cause, Message) and cause.log}
    if len(logs) > 1:
        raise ValueError("the messages in caused_by must be of one log")
    if not logs and call and call.log and call.id in ids:
        logs = {call.log}
    return ids, {"leat-log": logs.pop()} if logs else {}
