"""A proxy between a client and the broker that delays data, goes silent and cuts connections.

The seed decides the faults of each connection, but timing decides which connection carries a request. So a seed repeats
a run only roughly.
"""

from __future__ import annotations

import itertools
import random
import re
import socket
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from threading import Event, Thread
from typing import BinaryIO

DELAY = 0.02
SILENCE = 0.6
"""in seconds, at most: the shortest lease of a scenario has to outlast it"""


def response(status: int, body: bytes = b"", *headers: str) -> bytes:
    lines = [f"HTTP/1.1 {status} From The Proxy", f"Content-Length: {len(body)}", "Connection: close", *headers]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


class Network:
    """Without a seed, it has only the faults that a scenario orders."""

    def __init__(self, port: int, seed: str | None = None, *, cuts: int = 4, anywhere: bool = False) -> None:
        """
        :param cuts: how many connections it cuts, at most.
        :param anywhere: also cut a WebSocket after it has delivered messages. By the contract, that counts as a crash.
        """
        self.port, self.seed, self.cuts, self.anywhere = port, seed, cuts, anywhere
        self.may_cut: Callable[[bytes], bool] = lambda _: True
        """whether a request or its response may be lost"""
        self.loses_response: Callable[[bytes], bool] = lambda _: False
        self.rewrite: Callable[[bytes], bytes] = lambda request: request
        self.respond: Callable[[bytes], bytes | None] = lambda _: None
        """the proxy's own response to a request, if any"""
        self.received = 0
        """bytes from the broker"""
        self.subscribed = Event()
        """set once a subscription has got its first frame"""
        self.faults: Counter[str] = Counter()
        self.open = Event()
        """while this is clear, all data waits"""
        self.open.set()
        self.connections: list[Connection] = []
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with suppress(OSError):  # accept raises once the listener is closed
            for n in itertools.count():
                client = self.listener.accept()[0]
                try:
                    broker = socket.create_connection(("127.0.0.1", self.port))
                except OSError:  # the broker is restarting
                    client.close()
                else:
                    connection = Connection(self, client, broker)
                    self.connections.append(connection)  # before any data passes, so that no cut misses it
                    connection.start(f"{self.seed}/{n}")

    def heal(self) -> None:
        """Ends the faults, and waits for the data that is on its way."""
        self.seed = None
        time.sleep(2 * SILENCE)

    def forget(self) -> None:
        """Drops all data of the present connections from now on, and tells neither side, as a firewall may."""
        for connection in self.connections:
            connection.forgotten = True

    def cut(self) -> None:
        for end in [end for connection in self.connections for end in connection.ends]:
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            end.close()

    def close(self) -> None:
        self.open.set()
        with suppress(OSError):
            self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        self.cut()


class Connection:
    def __init__(self, network: Network, client: socket.socket, broker: socket.socket) -> None:
        self.network, self.ends = network, (client, broker)
        self.websocket = self.may_cut = self.loses_response = self.forgotten = False

    def start(self, seed: str) -> None:
        client, broker = self.ends
        for source, target, way in (client, broker, "up"), (broker, client, "down"):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            Thread(target=self._relay, args=[source, target, random.Random(f"{seed}/{way}")], daemon=True).start()

    def _relay(self, source: socket.socket, target: socket.socket, dice: random.Random) -> None:
        upstream = source is self.ends[0]
        with suppress(OSError), source.makefile("rb") as stream:
            while data := self._request(stream) if upstream and not self.websocket else stream.read1(1 << 20):
                self.network.open.wait()
                if not upstream:
                    self.network.received += len(data)
                if self.loses_response and not upstream:
                    break
                if not self.forgotten:
                    self._pass(data, target, dice)
                    if b'"type":"subscribed"' in data:
                        self.network.subscribed.set()
        self.network.open.wait()
        if not self.forgotten:
            with suppress(OSError):
                target.shutdown(socket.SHUT_WR)  # half-close, so that data in the other direction still arrives

    def _request(self, stream: BinaryIO) -> bytes:
        request = b""
        while not request.endswith(b"\r\n\r\n") and (line := stream.readline()):
            request += line
        self.websocket = b"upgrade: websocket" in request.lower()
        if length := re.search(rb"(?i)content-length: (\d+)", request):
            request += stream.read(int(length[1]))
        if request.startswith(b"CONNECT "):  # as a forward proxy
            self.ends[0].sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            return self._request(stream)
        if own := request and self.network.respond(request):
            self.ends[0].sendall(own)
            return b""
        self.may_cut = self.network.may_cut(request)
        self.loses_response = bool(request) and self.network.loses_response(request)
        return self.network.rewrite(request)

    def _pass(self, data: bytes, target: socket.socket, dice: random.Random) -> None:
        network = self.network
        if network.seed is None:
            target.sendall(data)
            return
        first = data.find(b'"messageId"') if self.websocket and not network.anywhere else -1
        if (
            dice.random() < (0.1 if network.anywhere else 0.25)
            and self.may_cut
            and network.faults["cut"] < network.cuts
        ):
            network.faults["cut"] += 1
            target.sendall(data[: dice.choice([0, dice.randrange(first if first > 0 else len(data))])])
            for end in self.ends:
                with suppress(OSError):
                    end.shutdown(socket.SHUT_RDWR)
            raise ConnectionAbortedError
        self.may_cut &= first < 0
        fault, pause = ("silence", SILENCE) if dice.random() < 0.05 else ("delay", DELAY)
        network.faults[fault] += 1
        split = dice.randrange(len(data))
        target.sendall(data[:split])
        time.sleep(dice.uniform(pause / 2, pause))
        target.sendall(data[split:])
