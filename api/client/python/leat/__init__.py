"""Publishes to Leat, consumes its queues and follows its streams, with asyncio or without."""

from leat import types
from leat._client import AsyncClient
from leat._errors import Error, Nack, Stop
from leat._message import Message
from leat._sync import Client
from leat._versions import History

__all__ = ["AsyncClient", "Client", "Error", "History", "Message", "Nack", "Stop", "types"]

for public in AsyncClient, Client, Error, History, Message, Nack, Stop:
    public.__module__ = "leat"  # so tracebacks name leat.Error
