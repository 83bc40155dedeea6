"""TCP connections: their keep-alives, and a blocking connect to a name of whose addresses some may be dead."""

from __future__ import annotations

import errno
import os
import selectors
import socket
import time
from contextlib import ExitStack, suppress

HEAD_START = 0.25
"""how long an attempt runs alone, in seconds, as RFC 8305 (Happy Eyeballs) recommends"""
KEEP_ALIVE = {"TCP_KEEPIDLE": 30, "TCP_KEEPALIVE": 30, "TCP_KEEPINTVL": 15, "TCP_KEEPCNT": 9}
"""as in Go's HTTP client. TCP_KEEPALIVE is the name of TCP_KEEPIDLE on macOS"""


def keep_alive(connection: socket.socket) -> None:
    """Makes the kernel probe a silent connection, so that a NAT remembers it and a vanished host is noticed."""
    with suppress(OSError):  # the connection has broken, or the system lacks an option
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in KEEP_ALIVE.items():
            if hasattr(socket, name):
                connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def connect(address: tuple[str, int], timeout: float, *_: object) -> socket.socket:
    """Like socket.create_connection, but it tries the next address while the earlier ones are still silent."""
    untried = socket.getaddrinfo(*address, type=socket.SOCK_STREAM)
    failure, until = OSError("the name has no address"), time.monotonic() + timeout
    # poll needs no file descriptor, and takes large ones.
    with getattr(selectors, "PollSelector", selectors.SelectSelector)() as attempts, ExitStack() as sockets:
        while untried or attempts.get_map():
            if untried:
                family, kind, protocol, _name, target = untried.pop(0)
                try:
                    attempt = sockets.enter_context(socket.socket(family, kind, protocol))
                    attempt.setblocking(False)
                    if (code := attempt.connect_ex(target)) not in (0, errno.EINPROGRESS, errno.EWOULDBLOCK):
                        raise OSError(code, os.strerror(code))
                except OSError as error:
                    failure = error
                    continue
                attempts.register(attempt, selectors.EVENT_WRITE, attempt)
            ended = attempts.select(HEAD_START if untried else until - time.monotonic())
            if not ended and not untried:
                raise TimeoutError("timed out")
            for key, _events in ended:
                attempts.unregister(attempt := key.data)
                if not (code := attempt.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)):
                    connected = socket.socket(fileno=attempt.detach())  # so that only the others are closed
                    connected.settimeout(timeout)
                    keep_alive(connected)
                    return connected
                failure = OSError(code, os.strerror(code))
    raise failure
