"""The timeout of a call, and what its error says about the outcome."""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

from leat._errors import Error, Expired
from leat._transport import Transport
from leat._values import Duration, seconds

T = TypeVar("T")


@dataclass(slots=True)
class Attempts:
    """What is known about the requests that write for one call."""

    may_be_stored: bool = False
    """whether one of them is in flight, has succeeded, or has lost its response"""
    last_error: Error | None = None


class TimeLimit:
    """The time that is left for one call. Without a timeout, it never ends."""

    def __init__(
        self, client: Transport, timeout: Duration | None, idempotent: bool = False, only_waits: bool = False
    ) -> None:
        """
        :param idempotent: whether the application may repeat the call after an unknown outcome.
        :param only_waits: whether the call waits for an earlier write, of which "nothing was stored" would be false.
        """
        self.timeout = math.inf if timeout is None else seconds("timeout", timeout)
        if self.timeout <= 0:
            raise ValueError("timeout must be greater than 0")
        self.client = client
        self.deadline = time.monotonic() + self.timeout
        self.idempotent = idempotent
        self.only_waits = only_waits
        self.attempts = Attempts()

    async def run(self, call: Callable[[], Awaitable[T]]) -> T:
        """Makes a call, and raises the Error timeout at the deadline."""
        if self.timeout == math.inf:
            return await call()
        try:
            return await self.client._until(self.deadline, call)
        except Expired:
            raise self._error() from self.attempts.last_error

    async def write(self, send: Callable[[], Awaitable[T]]) -> T:
        """Makes one request that stores something, as a part of run."""
        if time.monotonic() >= self.deadline:
            raise Expired
        before = self.attempts.may_be_stored
        self.attempts.may_be_stored = True
        try:
            return await send()
        except (Error, Expired) as error:
            self.attempts.may_be_stored = before or error.uncertain
            if isinstance(error, Error):
                self.attempts.last_error = error
            raise

    def _error(self) -> Error:
        uncertain = self.attempts.may_be_stored
        outcome = "what it sent may be stored" if uncertain else "nothing was stored"
        detail = f"the call did not finish within {self.timeout:g} s"
        if not self.only_waits:
            detail += f", and {outcome}"
        if self.attempts.last_error:
            detail += f" (last error: {self.attempts.last_error})"
        return Error("timeout", detail, retryable=self.idempotent or not uncertain, uncertain=uncertain)
