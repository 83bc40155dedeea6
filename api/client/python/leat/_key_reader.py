"""Reads the histories of the keys that are being rebuilt."""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Any, NamedTuple

from leat._message import Message, dumps, read
from leat._payload import PayloadError
from leat._transport import Transport
from leat.types import PointKeysPage, StoredOffset

MAX_KEYS_PER_READING = 10_000
MAX_BUFFERED_BYTES = 64 << 20
BYTES_PER_MESSAGE = 500
"""in addition to its payload and headers"""
SILENCE = 15.0


class Buffered(NamedTuple):
    message: Message
    undecodable: PayloadError | None
    size: int


class KeyReader:
    """Reads for one key after the other.

    In a stream without versions, one reading collects the histories of many keys. If they outgrow the buffer, the last
    keys are left to the next reading.
    """

    def __init__(self, client: Transport, stream: str, point: str, keys: list[str]) -> None:
        self.client, self.stream, self.point = client, stream, point
        self.keys = deque(keys)
        """those that are left, beginning with the current one"""
        self.is_versioned = False
        self.histories: dict[str, list[Buffered]] = {}
        """of the first keys, in their order, up to the cursor"""
        self.size = 0
        self.cursor = ""
        self.is_behind = True
        """whether the cursor may be far from the end of the stream"""

    async def open(self) -> None:
        channel = await self.client._send("GET", "/v1/channels/{name}", {"name": self.stream}, None, SILENCE)
        self.is_versioned = channel.get("policy", {}).get("versioned", False)

    def next_key(self) -> None:
        self.forget(self.keys.popleft())

    def forget(self, key: str) -> None:
        self.size -= sum(buffered.size for buffered in self.histories.pop(key))

    async def catch_up(self) -> PointKeysPage:
        """Reads to the end of the stream, or until the current key fills the buffer or is refused."""
        if not self.histories:
            self.histories = {key: [] for key in islice(self.keys, 1 if self.is_versioned else MAX_KEYS_PER_READING)}
            self.size, self.cursor, self.is_behind = 0, "", True
        while True:
            page = await self.read()
            if not page.get("more") or "refusal" in page or self.size > MAX_BUFFERED_BYTES:
                return page

    async def read_last(self, offsets: list[StoredOffset]) -> PointKeysPage:
        """Reads what has come since catch_up, and removes from the current key's history what was erased meanwhile."""
        history = self.histories[self.keys[0]]
        page = await self.read(offsets=offsets, buffered=[buffered.message.offset for buffered in history])
        erased = set(page.get("erased", ()))
        history[:] = [buffered for buffered in history if buffered.message.offset not in erased]
        return page

    async def read(self, **fields: object) -> PointKeysPage:
        """Adds the next page to the histories."""
        if self.is_behind:
            fields["others"] = list(self.histories)[1:]
        else:
            fields["allKeys"] = len(self.histories) > 1  # the few new messages are cheaper than the list of keys
        page = await self.request(cursor=self.cursor, **fields)
        if "mismatch" in page:
            return page
        self.cursor, self.is_behind = page["cursor"], page.get("more", False)
        for buffered in self.messages_of(page):
            self.histories[buffered.message.key].append(buffered)
            self.size += buffered.size
        while self.size > MAX_BUFFERED_BYTES and len(self.histories) > 1:
            self.forget(next(reversed(self.histories)))
        return page

    async def request(self, **fields: object) -> PointKeysPage:
        """Makes a request for the current key."""
        path, names = "/v1/streams/{name}/points/{point}/keys", {"name": self.stream, "point": self.point}
        body = dumps({"key": self.keys[0], **fields}).encode()
        page: PointKeysPage = await self.client._fetch("POST", path, names, body, SILENCE, "messages")
        return page

    def messages_of(self, page: PointKeysPage) -> list[Buffered]:
        """Returns the messages of a page that belong to the keys of this reading."""
        wanted = (fields for fields in page["messages"] if fields["routingKey"] in self.histories)
        return [self.buffered(fields, page["epoch"]) for fields in wanted]

    def buffered(self, fields: Any, epoch: int) -> Buffered:
        header_bytes = len(fields["headers"].text) if "headers" in fields else 0
        message, undecodable = read(fields, epoch, stream=self.stream, log=self.client._log)
        return Buffered(message, undecodable, BYTES_PER_MESSAGE + len(message.raw) + header_bytes)
