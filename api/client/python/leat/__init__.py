"""Publishes to Leat, consumes its queues and follows its streams, with asyncio or without."""

from leat import types
from leat._adapter import Adapter
from leat._client import AsyncClient
from leat._entities import EntityCache
from leat._errors import BatchError, Error, Nack, Snooze, Stop
from leat._history import EventData, History, Snapshot
from leat._inbox import AsyncInbox, Inbox
from leat._message import Message
from leat._payload import PayloadError
from leat._rebuild import RebuildResult
from leat._snapshots import Snapshots
from leat._sync import Client

__all__ = [
    "Adapter",
    "AsyncClient",
    "AsyncInbox",
    "BatchError",
    "Client",
    "EntityCache",
    "Error",
    "EventData",
    "History",
    "Inbox",
    "Message",
    "Nack",
    "PayloadError",
    "RebuildResult",
    "Snapshot",
    "Snapshots",
    "Snooze",
    "Stop",
    "types",
]

for public in set(__all__) - {"types"}:
    globals()[public].__module__ = "leat"  # so tracebacks name leat.Error
