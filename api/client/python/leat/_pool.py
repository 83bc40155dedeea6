"""Requests that block the calling thread.

urllib3 and httpx cannot do this: they have no deadline for a whole request, and when blocking try one address at a time.
"""

from __future__ import annotations

import encodings.idna  # noqa: F401  otherwise the first connection imports it, and a fork meanwhile inherits its lock
import http.client
import io
import math
import select
import socket
import ssl
import threading
import time
from _thread import get_native_id
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property, partial
from typing import Any
from urllib.parse import urlsplit

from leat._connect import connect
from leat._http import (
    CONNECT_TIMEOUT,
    Request,
    Response,
    Route,
    Stale,
    basic_credentials,
    connection_lost,
    cut_off,
    origin,
    unreachable,
)

IDLE_FOR = 15.0
"""how long an idle connection is reused, in seconds. Firewalls drop older ones without notice"""
PIECE = 32 << 10
"""the bytes of a body that are sent at a time, because the timeout of sendall limits its total time"""
BROKEN = ConnectionError, ssl.SSLEOFError, ssl.SSLZeroReturnError


def next_wait(request: Request) -> float:
    """Returns the timeout for the next operation on a request's socket."""
    if (left := request.deadline - time.monotonic()) <= 0:
        raise TimeoutError("timed out")
    return min(request.silence, left)


class DeadlineReader(io.RawIOBase):
    """Reads a response until the request's deadline. A socket's own timeout starts anew whenever bytes arrive."""

    def __init__(self, request: Request, sock: socket.socket) -> None:
        self.request = request
        self.sock = sock
        self.source = sock.makefile("rb", buffering=0)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int | None:
        self.sock.settimeout(next_wait(self.request))
        return self.source.readinto(buffer)

    def close(self) -> None:
        self.source.close()
        super().close()


class DeadlineResponse(http.client.HTTPResponse):
    def __init__(self, request: Request, sock: socket.socket, *arguments: Any, **options: Any) -> None:
        super().__init__(sock, *arguments, **options)
        self.fp.close()
        self.fp = io.BufferedReader(DeadlineReader(request, sock))


class Connection(http.client.HTTPConnection):
    """One connection over TCP or a Unix socket, perhaps with TLS or through a proxy."""

    auto_open = False
    response_class: Any

    def __init__(self, route: Route, url: str, place: object) -> None:
        scheme, host, port = origin(urlsplit(url))
        self.default_port = 443 if scheme == "https" else 80
        self.place = place
        """only requests with the same one may use the connection"""
        self.used = 0.0
        """by the wall clock, which goes on while a machine is suspended"""
        self.route, self.tls_host = route, host if scheme == "https" else ""
        self.proxy_headers: dict[str, str] | None = None
        """set if each request goes to a proxy"""
        if proxy := route.proxy(url):
            parts = urlsplit(proxy)
            super().__init__(*origin(parts)[1:])
            headers = {"Proxy-Authorization": credentials} if (credentials := basic_credentials(parts)) else {}
            if self.tls_host:
                self.set_tunnel(host, port, headers)
            else:
                self.proxy_headers = headers
        else:
            super().__init__(host, port)
        self._create_connection = connect

    def open(self, request: Request, context: ssl.SSLContext | None) -> None:
        try:
            self.timeout = min(CONNECT_TIMEOUT, next_wait(request))
            if self.route.socket:
                self.sock = socket.socket(socket.AF_UNIX)
                self.sock.settimeout(self.timeout)
                self.sock.connect(self.route.socket)
            else:
                self.connect()
            if context:
                self.sock.settimeout(min(CONNECT_TIMEOUT, next_wait(request)))
                self.sock = context.wrap_socket(self.sock, server_hostname=self.tls_host)
        except (OSError, http.client.HTTPException) as error:
            address = self.route.socket or f"{self.host}:{self.port}"
            raise unreachable(f"Cannot connect to {address}: {error}") from error

    def exchange(self, request: Request) -> Response:
        target = request.url
        if self.proxy_headers is None:
            parts = urlsplit(target)
            target = f"{parts.path}?{parts.query}" if parts.query else parts.path
        headers = {"User-Agent": "leat-python", **request.headers, **(self.proxy_headers or {})}
        body: bytes | Iterator[bytes] | None = request.body
        if request.body and len(request.body) > PIECE:
            headers["Content-Length"] = str(len(request.body))
            body = self.pieces(request.body, request)
        self.sock.settimeout(next_wait(request))
        try:
            with suppress(*BROKEN):  # a server may refuse a large body, and respond without reading it
                self.request(request.method, target, body, {k: v.encode() for k, v in headers.items()})
            response = self.response_to(request)
        except BROKEN as error:
            raise Stale from error
        with response:
            try:
                return Response(response.status, response.reason, response.headers, response.read())
            except (*BROKEN, http.client.IncompleteRead) as error:
                raise cut_off(error) from error

    def response_to(self, request: Request) -> http.client.HTTPResponse:
        if request.deadline == math.inf:
            return self.getresponse()
        self.response_class = partial(DeadlineResponse, request)
        try:
            return self.getresponse()
        finally:
            del self.response_class

    def pieces(self, body: bytes, request: Request) -> Iterator[bytes]:
        for start in range(0, len(body), PIECE):
            self.sock.settimeout(next_wait(request))
            yield body[start : start + PIECE]

    def is_stale(self) -> bool:
        """An idle connection is readable only if the other side has closed it."""
        if not hasattr(select, "poll"):
            return bool(select.select([self.sock], [], [], 0)[0])
        poll = select.poll()  # select refuses large file descriptors
        poll.register(self.sock, select.POLLIN)
        return bool(poll.poll(0))


class Pool:
    """The connections of a Client in one process. Threads may share it."""

    def __init__(self, route: Route) -> None:
        self.route = route
        self.lock = threading.RLock()  # reentrant, because a signal handler may make a request
        self.idle: list[Connection] = []
        """the one that was used last is at the end"""
        self.busy: set[socket.socket] = set()
        self.closed = False

    def close(self) -> None:
        """Closes the idle connections, and makes the requests on the others fail."""
        with self.lock:
            self.closed, idle, self.idle, busy = True, self.idle, [], [*self.busy]
        for connection in idle:
            connection.close()
        for each in busy:
            with suppress(OSError):  # below TLS, whose own shutdown would pull its state from under the other thread
                plain: Any = super(ssl.SSLSocket, each) if isinstance(each, ssl.SSLSocket) else each
                plain.shutdown(socket.SHUT_RDWR)

    def exchange(self, request: Request, fresh: bool) -> Response:
        # gevent's sockets work only in the thread that has made them.
        place = urlsplit(request.url)[:2], socket.socket.__module__ != "socket" and get_native_id()
        if not fresh and (connection := self._borrow(place)):
            try:
                return self._exchange(connection, request)
            except Stale:
                if request.method not in ("PUT", "DELETE"):  # they are idempotent, and aiohttp repeats them too
                    raise
        return self._exchange(Connection(self.route, request.url, place), request)

    def _exchange(self, connection: Connection, request: Request) -> Response:
        sock, reusable = connection.sock, False
        try:
            if sock is None:
                connection.open(request, self._context if connection.tls_host else None)
                sock = connection.sock
            with self.lock:
                if self.closed:
                    raise ConnectionAbortedError("the client was closed")
                self.busy.add(sock)
            response = connection.exchange(request)
            reusable = connection.sock is not None
            return response
        except Exception as error:
            if self.closed:
                raise connection_lost(ConnectionAbortedError("the client was closed")) from None
            if isinstance(error, OSError | http.client.HTTPException):
                raise connection_lost(error) from error
            raise
        finally:
            with self.lock:
                self.busy.discard(sock)
                if reusable := reusable and not self.closed:
                    connection.used = time.time()
                    self.idle.append(connection)
            if not reusable:
                connection.close()

    @cached_property
    def _context(self) -> ssl.SSLContext:
        return self.route.ssl or ssl.create_default_context()

    def _borrow(self, place: object) -> Connection | None:
        while True:
            with self.lock:
                while self.idle and abs(time.time() - self.idle[0].used) > IDLE_FOR:
                    self.idle.pop(0).close()
                connection = next((idle for idle in reversed(self.idle) if idle.place == place), None)
                if connection is None:
                    return None
                self.idle.remove(connection)
            if not connection.is_stale():
                return connection
            connection.close()
