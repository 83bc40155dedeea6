"""Requests and WebSockets in an event loop. Only this module imports aiohttp, which takes long."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from http.cookies import CookieError, SimpleCookie
from typing import Any

import aiohttp
from yarl import URL

from leat._connect import keep_alive
from leat._errors import Error, refusal
from leat._http import (
    CONNECT_TIMEOUT,
    Request,
    Response,
    Route,
    Stale,
    connection_lost,
    cut_off,
    error_of,
    unexpected,
    unreachable,
)
from leat._payload import dumps, parse
from leat._threads import in_thread

SILENCE = 45.0
"""how long the broker may be silent on a WebSocket. It sends a ping every 20 s"""


class Sessions:
    """The connections of an AsyncClient."""

    def __init__(self, route: Route) -> None:
        self.route = route
        self.sessions: dict[bool, aiohttp.ClientSession] = {}
        """by whether each request gets a new connection"""

    def add_cookies(self, url: str, header: str) -> None:
        """Adds the cookies in the header of a request, for all paths of its host."""
        with suppress(CookieError):  # an invalid name
            self._session(False).cookie_jar.update_cookies(SimpleCookie(header), URL(url, encoded=True).origin())

    async def close(self) -> None:
        while self.sessions:
            await self.sessions.popitem()[1].close()

    async def exchange(self, request: Request, fresh: bool) -> Response:
        session = self._session(fresh)
        with network_errors():
            try:
                response = await session.request(
                    request.method,
                    URL(request.url, encoded=True),
                    data=request.body,
                    headers=request.headers,
                    timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT, sock_read=request.silence),
                    proxy=self.route.proxy(request.url),
                    allow_redirects=False,
                    raise_for_status=False,
                )
            except (aiohttp.ServerDisconnectedError, aiohttp.ClientOSError, ConnectionError) as error:
                if isinstance(error, aiohttp.ClientConnectorError) or session.closed:
                    raise
                raise Stale from error
            async with response:
                try:
                    return await read(response)
                except (aiohttp.ClientPayloadError, aiohttp.ClientOSError, ConnectionError) as error:
                    if session.closed:
                        raise
                    raise cut_off(error) from error

    async def open(self, url: str, headers: Mapping[str, str]) -> Socket:
        with network_errors():
            address, proxy = URL(url, encoded=True), self.route.proxy(url)
            try:
                opened = await self._session(False).ws_connect(address, headers=headers, proxy=proxy, max_msg_size=0)
            except aiohttp.ClientResponseError as error:
                if isinstance(error, aiohttp.ClientHttpProxyError):
                    raise
                # Only Debian 12's aiohttp gets here with an error status: it does not call check_handshake.
                failure = unexpected(url, Response(error.status, "instead of a WebSocket", {}, b""))
                failure.retryable |= error.status < 400  # such as a proxy's maintenance page
                raise failure from error
        return Socket(opened)

    def _session(self, fresh: bool) -> aiohttp.ClientSession:
        if fresh not in self.sessions:
            # Leave out the default: to older versions of aiohttp, ssl=True means not to verify certificates.
            tls: dict[str, Any] = {"ssl": self.route.ssl} if self.route.ssl else {}
            connector = (
                aiohttp.UnixConnector(self.route.socket, limit=0, force_close=fresh)
                if self.route.socket
                else Connector(limit=0, force_close=fresh, resolver=Resolver(), **tls)
            )
            jar = self._session(False).cookie_jar if fresh else None
            self.sessions[fresh] = aiohttp.ClientSession(
                connector=connector, cookie_jar=jar, raise_for_status=check_handshake
            )
        return self.sessions[fresh]


class Connector(aiohttp.TCPConnector):
    """Sets the TCP options that aiohttp lacks."""

    async def connect(self, req: Any, traces: Any, timeout: aiohttp.ClientTimeout) -> Any:
        connection = await super().connect(req, traces, timeout)
        if not connection.transport or not (end := connection.transport.get_extra_info("socket")):
            return connection
        with suppress(OSError):  # the request reports a broken connection
            if not end.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE):
                keep_alive(end)
            # aiohttp's read timeout begins only after the whole body is written. Until then, the kernel applies it.
            if hasattr(socket, "TCP_USER_TIMEOUT"):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(1000 * (timeout.sock_read or 0)))
        return connection


class Resolver(aiohttp.ThreadedResolver):
    async def resolve(self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET) -> list[Any]:
        try:
            return await super().resolve(host, port, family)
        except RuntimeError:  # the loop's executor refuses work once the main thread has ended
            found = await in_thread(partial(socket.getaddrinfo, host, port, family, socket.SOCK_STREAM))
        return [
            {"hostname": host, "host": address[0], "port": address[1], "family": kind, "proto": proto, "flags": 0}
            for kind, _, proto, _, address in found
        ]


class Socket:
    """A WebSocket with frames of JSON. Its methods raise Error."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self.socket = socket

    async def send(self, frame: Mapping[str, Any]) -> None:
        with network_errors():
            await self.socket.send_str(dumps(frame))

    async def receive(self, listed: str) -> Any:
        """Returns the next frame, or raises why the connection has ended.

        :param listed: the field of frames that has messages.
        """
        with network_errors():
            message = await self.socket.receive(timeout=SILENCE)
        if message.type is aiohttp.WSMsgType.TEXT:
            frame = parse(message.data, listed)
            if frame["type"] == "error" and "close" in frame:
                raise ended(frame["close"], refusal(frame["problem"]))
            return frame
        code = self.socket.close_code or 1006
        raise ended(code, Error("connection_lost", f"the connection ended with the code {code}"))

    async def close(self) -> None:
        with suppress(OSError, aiohttp.ClientError):  # the socket is closed even after an error
            async with asyncio.timeout(1):
                await self.socket.close()


def ended(code: int, error: Error) -> Error:
    """Records whether reconnecting may help. Close codes from 4500 on are permanent."""
    error.retryable, error.uncertain = code < 4500, False
    return error


async def read(response: aiohttp.ClientResponse) -> Response:
    return Response(response.status, response.reason or "", response.headers, await response.read())


async def check_handshake(response: aiohttp.ClientResponse) -> None:
    if response.status >= 400:
        error = error_of(str(response.url), await read(response))
        error.retryable |= response.status >= 500  # connecting has no effect, so it can always be repeated
        raise error


@contextmanager
def network_errors() -> Iterator[None]:
    """Converts network errors to Error."""
    try:
        yield
    except aiohttp.ClientConnectorError as error:
        raise unreachable(str(error)) from error
    except aiohttp.ClientHttpProxyError as error:  # leave out its text, whose URL may contain a password
        raise unreachable(f"the proxy responded with {error.status} {error.message}") from None
    except (aiohttp.ClientError, OSError) as error:
        raise connection_lost(error) from error
