"""Publishes to Leat, consumes its queues and follows its streams, with asyncio or without."""

from leat import types
from leat._client import AsyncClient
from leat._errors import BatchError, Error, Nack, Stop
from leat._inbox import AsyncInbox, Inbox
from leat._message import Message
from leat._payload import PayloadError
from leat._sync import Client
from leat._versions import History

__all__ = [
    "AsyncClient",
    "AsyncInbox",
    "BatchError",
    "Client",
    "Error",
    "History",
    "Inbox",
    "Message",
    "Nack",
    "PayloadError",
    "Stop",
    "types",
]

for public in AsyncClient, AsyncInbox, BatchError, Client, Error, History, Inbox, Message, Nack, PayloadError, Stop:
    public.__module__ = "leat"  # so tracebacks name leat.Error
