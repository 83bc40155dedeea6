"""Lets SIGTERM and Ctrl-C end consumers and subscriptions gracefully, unless the program handles these signals itself.

Python lets only the main thread install a signal handler, but a worker may run in any thread. So a standby handler is
registered in advance, and hidden: the operating system keeps its default action, and signal.getsignal reports SIG_DFL.
A worker's thread then activates it through Python's C API. A program without workers is not affected.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found, unused-ignore]
import os
import signal
import sys
import threading
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from leat._threads import start_real_thread

if TYPE_CHECKING:
    from leat._reader import Reader

EXIT_WITHIN = 5.0
"""how long a program may go on after SIGTERM has ended the workers in its threads, in seconds"""

readers: set[Reader] = set()
"""those that run in this process"""


class Standby(int):
    """The handler for workers outside the main thread. It equals 0, which the module signal takes for SIG_DFL."""

    entry: int | None = None
    """the address of Python's handler in C"""
    fired = False

    def register(self) -> None:
        """Has no effect outside the main thread, or without the C API."""
        with suppress(Exception):  # PyPy lacks pythonapi, and a static build or an audit hook refuses ctypes
            import ctypes

            address, api = ctypes.c_void_p, ctypes.pythonapi
            self.get_action = ctypes.PYFUNCTYPE(address, ctypes.c_int)(("PyOS_getsig", api))
            self.set_action = ctypes.PYFUNCTYPE(address, ctypes.c_int, address)(("PyOS_setsig", api))
            # A host such as uWSGI has its handler in C, of which Python may know nothing.
            if signal.getsignal(signal.SIGTERM) is signal.SIG_DFL and not self.get_action(signal.SIGTERM):
                _signal.signal(signal.SIGTERM, self)
                self.entry = self.set_action(signal.SIGTERM, None)

    def activate(self) -> None:
        if _signal.getsignal(signal.SIGTERM) is self and not self.get_action(signal.SIGTERM):
            self.set_action(signal.SIGTERM, self.entry)

    def is_active(self) -> bool:
        return _signal.getsignal(signal.SIGTERM) is self and self.get_action(signal.SIGTERM) == self.entry

    def __call__(self, *_: object) -> None:
        self.fired = True
        _terminate()
        with suppress(RuntimeError):  # Python is exiting already
            start_real_thread(self._end_process)

    def _end_process(self) -> None:
        """The main thread may be busy with something else, such as a web server, and SIGTERM has to end that too."""
        stopping = set(readers)
        while stopping & readers:
            time.sleep(0.1)
        time.sleep(EXIT_WITHIN)
        os.kill(os.getpid(), signal.SIGTERM)


standby = Standby()


def stop_at_sigterm() -> None:
    """Lets SIGTERM stop all readers, unless the program handles the signal itself."""
    if threading.current_thread() is not threading.main_thread():
        standby.activate()
    elif signal.getsignal(signal.SIGTERM) is signal.SIG_DFL and not standby.fired:
        signal.signal(signal.SIGTERM, _terminate)


def _terminate(*_: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # a second SIGTERM kills the process
    if not readers:
        signal.raise_signal(signal.SIGTERM)
    for reader in tuple(readers):
        reader.loop.call_soon_threadsafe(reader.stop)


def omit_traceback(interrupt: KeyboardInterrupt) -> None:
    """Ctrl-C is the normal end of a worker. The program can still catch the exception, and its exit status stays."""
    hook = sys.excepthook

    def report(*exception: Any) -> None:
        if exception[1] is not interrupt:
            hook(*exception)

    sys.excepthook = report


# A forked child has none of its parent's readers, so SIGTERM has to kill it. The signal is blocked during the fork,
# because Python discards one that reaches the child before the handler is reset.

_forking: set[int] = set()
"""the threads that have blocked SIGTERM for a fork"""


def _is_handled() -> bool:
    return signal.getsignal(signal.SIGTERM) is _terminate or standby.is_active()


def _before_fork() -> None:
    if _is_handled() and signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM]):
        _forking.add(threading.get_ident())


def _after_fork() -> None:
    if threading.get_ident() in _forking:
        _forking.remove(threading.get_ident())
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def _in_child() -> None:
    readers.clear()
    standby.fired = False
    if _is_handled():
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        standby.register()
    _after_fork()
    _forking.clear()


standby.register()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
