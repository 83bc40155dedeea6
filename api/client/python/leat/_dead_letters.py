"""Listing, recovering and purging dead letters."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Any, TypedDict, Unpack

from leat._causes import id_of
from leat._history import key_of
from leat._message import Message, read
from leat._transport import Transport
from leat._values import Duration, Key, duration, moment, used
from leat._warnings import log_warnings
from leat.types import PurgeDeadLettersResult, RecoverResult


class DeadLetterFilter(TypedDict, total=False):
    """See AsyncClient.dead_letters."""

    key: Key
    reason: str
    detail: str
    error_class: str
    died_after: datetime
    died_before: datetime


FIELDS = {"key": "routingKey", "reason": "reason", "detail": "detail", "error_class": "errorClass"}
FIELDS |= {"died_after": "diedAfter", "died_before": "diedBefore"}


def fields_of(filter: DeadLetterFilter) -> dict[str, Any]:
    """Refuses an unknown name or None, because leaving it out would select more dead letters than were meant."""
    fields = {}
    for name, value in filter.items():
        if name not in FIELDS or value is None:
            raise TypeError(f"cannot select dead letters by {name}={value!r}")
        fields[FIELDS[name]] = moment(name, value) if isinstance(value, datetime) else key_of(value)
    return fields


def selection(messages: Iterable[int | Message] | None, all: bool, filter: DeadLetterFilter) -> dict[str, Any]:
    ids = None if messages is None else [id_of("messages", message) for message in messages]
    given = {"ids": ids, "filter": fields_of(filter) or None, "all": all or None}
    return {name: value for name, value in given.items() if value is not None}


class DeadLetters(Transport):
    """The dead letters of queues."""

    async def dead_letters(
        self, queue: str, *, limit: int | None = None, **filter: Unpack[DeadLetterFilter]
    ) -> list[Message]:
        """Returns the dead letters of a queue, by ascending id. Their fields have the reason, detail and errorClass.

        :param limit: the most to return. Default: all.
        :param filter: any of key, reason (such as "rejected"), detail (the error's text), error_class, died_after and
            died_before.
        """
        letters: list[Message] = []
        query: dict[str, Any] = {"name": queue, **fields_of(filter)}
        while limit is None or len(letters) < limit:
            query["limit"] = 1000 if limit is None else min(limit - len(letters), 1000)
            page = await self._fetch("GET", "/v1/queues/{name}/dead-letters", query, None, 300, "deadLetters")
            letters += (read(fields)[0] for fields in page["deadLetters"])  # an undecodable payload stays bytes
            if "nextCursor" not in page:
                break
            query["cursor"] = page["nextCursor"]
        return letters

    async def recover(
        self,
        queue: str,
        messages: Iterable[int | Message] | None = None,
        *,
        all: bool = False,
        to: str | None = None,
        ttl: Duration | None = None,
        overtake: bool = False,
        **filter: Unpack[DeadLetterFilter],
    ) -> RecoverResult:
        """Returns dead letters to their queue. Select them by messages, by a filter as in dead_letters, or with all.

        :param messages: 1 to 1000 dead letters, or their ids. Only these pass an open circuit.
        :param to: another channel, which gets them as new messages.
        :param ttl: replaces their original one.
        :param overtake: lets messages pass earlier dead letters of their FIFO key, which may then follow them.
        """
        body = selection(messages, all, filter) | used({"ttl": duration("ttl", ttl or None), "overtake": overtake})
        if to is not None:  # an empty name is refused, and must not come to mean the queue itself
            body["to"] = to
        result: RecoverResult = await self.call("POST", "/v1/queues/{name}/dead-letters/recover", body, name=queue)
        log_warnings(queue, [result])
        return result

    async def purge_dead_letters(
        self,
        queue: str,
        messages: Iterable[int | Message] | None = None,
        *,
        all: bool = False,
        **filter: Unpack[DeadLetterFilter],
    ) -> PurgeDeadLettersResult:
        """Deletes dead letters, which are selected as in recover."""
        path, body = "/v1/queues/{name}/dead-letters/purge", selection(messages, all, filter)
        result: PurgeDeadLettersResult = await self.call("POST", path, body, name=queue)
        return result
