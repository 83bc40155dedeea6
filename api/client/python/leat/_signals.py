"""Lets SIGTERM and Ctrl-C end consumers and subscriptions gracefully, unless the program handles these signals itself.

Only the main thread can install a signal handler in Python, and only the main thread runs it, which it cannot during a
long call such as a query. So workers in other threads use faulthandler instead. Any thread can register its handler,
which is written in C and writes to a pipe at once. The signal module and its wakeup fd stay as the program has set them.
"""

from __future__ import annotations

import faulthandler
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from leat._threads import start_real_thread

if TYPE_CHECKING:
    from leat._reader import Reader

EXIT_WITHIN = 5.0
"""how long a program may go on after SIGTERM has ended the workers in its threads, in seconds"""

readers: set[Reader] = set()
"""those that run in this process"""


class Standby:
    """Waits for SIGTERM in a thread of its own, for the workers outside the main thread."""

    pipe: int | None = None
    """the end to which faulthandler writes"""
    fired = False

    def activate(self) -> None:
        if self.fired or not hasattr(faulthandler, "register") or not _is_default() or _is_caught_in_c():
            return
        with suppress(OSError, RuntimeError):  # without a pipe or a thread, SIGTERM keeps its default action
            if self.pipe is None:
                waiting, pipe = os.pipe()
                os.set_blocking(pipe, False)
                start_real_thread(partial(self._wait, waiting))
                self.pipe = pipe
            if _is_default():
                faulthandler.unregister(signal.SIGTERM)  # it has not noticed if its handler was replaced meanwhile
                faulthandler.register(signal.SIGTERM, self.pipe, all_threads=False)

    def deactivate(self) -> None:
        if self.pipe is not None and _is_default():  # otherwise this would remove a handler that was installed later
            faulthandler.unregister(signal.SIGTERM)

    def _wait(self, pipe: int) -> None:
        os.read(pipe, 1)
        self.fired = True
        self.deactivate()  # a second SIGTERM kills the process
        if stopping := _stop_readers():
            while stopping & readers:
                time.sleep(0.1)
            time.sleep(EXIT_WITHIN)
        # The main thread may be busy with something else, such as a web server, and SIGTERM has to end that too.
        os.kill(os.getpid(), signal.SIGTERM)


standby = Standby()

_in_main_thread: set[object] = set()
"""an item for each worker that runs there"""


@contextmanager
def stopping_at_sigterm() -> Iterator[None]:
    """Lets SIGTERM stop all readers, unless the program handles the signal itself."""
    if threading.current_thread() is not threading.main_thread():
        standby.activate()
        yield
        return
    if _is_default() and not standby.fired:
        standby.deactivate()
        signal.signal(signal.SIGTERM, _terminate)
    _in_main_thread.add(worker := object())
    try:
        yield
    finally:
        _in_main_thread.discard(worker)
        if not _in_main_thread and signal.getsignal(signal.SIGTERM) is _terminate:
            with suppress(ValueError):  # the garbage collector has ended the worker, in another thread
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
            if readers:
                standby.activate()


def _is_default() -> bool:
    return signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


def _is_caught_in_c() -> bool:
    """Returns whether SIGTERM has a handler of which Python knows nothing: the standby's, or that of a host."""
    with suppress(OSError), open("/proc/self/status", "rb") as status:
        for line in status:
            if line.startswith(b"SigCgt:"):
                return bool(int(line.split()[1], 16) >> (signal.SIGTERM - 1) & 1)
    return "uwsgi" in sys.modules


def _stop_readers() -> set[Reader]:
    stopping = set(readers)
    for reader in stopping:
        reader.request_stop()
    return stopping


def _terminate(*_: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # a second SIGTERM kills the process
    if not _stop_readers():
        signal.raise_signal(signal.SIGTERM)


def omit_traceback(interrupt: KeyboardInterrupt) -> None:
    """Ctrl-C is the normal end of a worker. The program can still catch the exception, and its exit status stays."""
    hook = sys.excepthook

    def report(*exception: Any) -> None:
        if exception[1] is not interrupt:
            hook(*exception)

    sys.excepthook = report


# A forked child has none of its parent's readers, so SIGTERM has to kill it. The signal is blocked during the fork,
# because one that reaches the child before the handler is reset would be discarded, or be passed to the parent.

_forking: set[int] = set()
"""the threads that have blocked SIGTERM for a fork"""


def _is_handled() -> bool:
    return signal.getsignal(signal.SIGTERM) is _terminate or (standby.pipe is not None and _is_default())


def _before_fork() -> None:
    if _is_handled() and signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM]):
        _forking.add(threading.get_ident())


def _after_fork() -> None:
    if threading.get_ident() in _forking:
        _forking.remove(threading.get_ident())
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def _in_child() -> None:
    readers.clear()
    _in_main_thread.clear()
    if signal.getsignal(signal.SIGTERM) is _terminate:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    standby.deactivate()
    standby.pipe, standby.fired = None, False
    _after_fork()
    _forking.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
