"""Starts driver.py by forking a server that has imported the client, because that import costs more than most jobs.

Run as a program, this file is that server. It forks a monitor for each connection, which forks the driver, and then sends its
process ID and each of its wait statuses. The driver ends like any Python program, so a thread that hangs still fails a scenario.
"""

from __future__ import annotations

import atexit
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from threading import Lock

_starting = Lock()


@cache
def _server() -> socket.socket:
    """Returns the socket over which the server takes connections. The server ends when that is closed."""
    ours, theirs = socket.socketpair()
    with theirs:
        process = subprocess.Popen([sys.executable, __file__], stdin=theirs)
    atexit.register(process.wait)
    atexit.register(ours.close)
    return ours


class Forked:
    """A forked driver, with the methods of subprocess.Popen that the scenarios use."""

    def __init__(self, arguments: list[str], out: Path, err: Path) -> None:
        self.returncode: int | None = None
        self._monitor, theirs = socket.socketpair()
        with theirs, out.open("w") as stdout, err.open("w") as stderr, _starting:
            socket.send_fds(_server(), [b"."], [theirs.fileno(), stdout.fileno(), stderr.fileno()])
        self._monitor.sendall(json.dumps([arguments, dict(os.environ)]).encode() + b"\n")
        self.pid = self._receive()
        atexit.register(self.kill)  # the server waits for its drivers

    def _receive(self, seconds: float | None = None) -> int:
        self._monitor.settimeout(seconds)
        number = self._monitor.recv(4)
        assert number, "the monitor of the driver has ended"
        return int.from_bytes(number)

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            self.returncode = os.waitstatus_to_exitcode(self._receive(timeout))
            self._monitor.close()
        return self.returncode

    def poll(self) -> int | None:
        with suppress(BlockingIOError):
            self.wait(0)
        return self.returncode

    def wait_until_stopped(self) -> None:
        assert os.WIFSTOPPED(self._receive())

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _monitor(connection: socket.socket, driver: int) -> None:
    connection.sendall(driver.to_bytes(4))
    while True:
        _, status = os.waitpid(driver, os.WUNTRACED)
        connection.sendall(status.to_bytes(4))
        if not os.WIFSTOPPED(status):
            return


def _serve() -> list[int]:
    """Returns only in a new monitor, with the descriptors of its connection and of the driver's output."""
    requests = socket.socket(fileno=os.dup(0))
    while descriptors := socket.recv_fds(requests, 1, 3)[1]:
        if os.fork() == 0:
            requests.close()
            return descriptors
        for descriptor in descriptors:
            os.close(descriptor)
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
    with suppress(ChildProcessError):
        while True:  # the CPU time of the tests includes only processes that were waited for
            os.wait()
    sys.exit()


def main() -> None:
    for module in "leat", "aiohttp":
        import_module(module)
    descriptor, out, err = _serve()
    with socket.socket(fileno=descriptor) as connection, connection.makefile() as request:
        arguments, environment = json.loads(request.readline())
        if driver := os.fork():
            _monitor(connection, driver)
            os._exit(0)
    for source, target in (os.open(os.devnull, os.O_RDONLY), 0), (out, 1), (err, 2):
        os.dup2(source, target)
        os.close(source)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv[1:] = arguments
    runpy.run_module("driver", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
