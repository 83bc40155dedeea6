"""Deals with a wrong guess about constants, for programs that give update no clone function.

A decision gets the supposed constants themselves. If one has changed afterwards, the decision is repeated with a stand-in:
a copy of what the object was before. That also shows who has changed it. If the stand-in changes alike, the decision has,
and the object is restored. If the stand-in stays as it was, the application has, and its change remains.
"""

from __future__ import annotations

import copy
import logging
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from leat._compat_copies import Objects, constants_in, copy_of
from leat._compat_images import Image, content_of
from leat._history import History
from leat._message import Message
from leat._payload import decode
from leat._transport import Transport

log = logging.getLogger("leat")

REMEDY = "Give update the option clone, or its EntityCache make_initial and clone, to copy the state yourself"
WAIT_FOR = 30.0
"""how long a decision waits for another one that has changed a shared object, in seconds"""

# Threads share these. Each operation on them is atomic, and a lock would not survive a fork.
running: set[Loan] = set()
variables: Objects = {}
"""the objects that have turned out to be no constants"""
spoiled: Objects = {}
"""those of them that may still have a decision's change"""
last_seen: weakref.WeakKeyDictionary[Any, object] = weakref.WeakKeyDictionary()


class Disputed(RuntimeError):
    """Another decision has yet to find out who has changed an object."""


def refusal(part: Any) -> str:
    kind = type(part).__qualname__
    return f"nothing was stored: a {kind} in the state was shared as a constant, but has changed. {REMEDY}"


def add(objects: Objects, part: Any) -> None:
    """Adds an object for as long as it lives."""
    try:
        objects[id(part)] = weakref.ref(part, partial(objects.pop, id(part)))
    except TypeError:  # it has slots
        objects[id(part)] = part


class Loan:
    """A supposed constant that a decision has got."""

    def __init__(self, part: Any) -> None:
        self.part, self.image = part, Image(part)
        self.copies: Objects = {}
        """of the object and its parts, as they were"""
        self.before = copy.deepcopy(part, self.copies)
        if content_of(part) != self.image.content and content_of(part) != content_of(part):
            raise TypeError("it looks different each time")
        self.recalled = False
        """whether further attempts get a stand-in"""
        self.stand_in = self.before

    def is_disputed(self) -> bool:
        return content_of(self.part) != self.image.content or id(self.part) in variables

    def is_clean(self) -> bool:
        """Returns whether the object has no change that the decision has made."""
        return self.image.content in (content_of(self.stand_in), content_of(self.part))


class Sharing:
    """Copies the states of one decision, except for their constants."""

    def __init__(self, *callbacks: Callable[..., Any]) -> None:
        self.callbacks = callbacks
        self.loans: dict[int, Loan] = {}
        self.events: list[Message] | None = None
        """those of the decision's history, once an attempt has got them"""

    async def decide(self, client: Transport, attempt: Callable[[], Any]) -> Any:
        """Makes attempts until one has changed no shared object, and returns its result."""
        until, self.events = time.monotonic() + WAIT_FOR, None
        while True:
            try:
                return await self._repeat(client, attempt)
            except Disputed:
                if time.monotonic() > until:
                    raise
            finally:
                for loan in [*self.loans.values()]:  # left by a cancellation
                    if content_of(loan.part) != loan.image.content:
                        add(spoiled, loan.part)
                self._release()
            await client._sleep(0.01)

    def untouched(self, history: History) -> History:
        """Returns the history for an attempt. An earlier one may have changed its payloads, so they are decoded anew."""
        if self.events is None:
            self.events = list(history.messages)
            return history
        payloads = (decode(event.raw, event.fields.get("contentType"), event.headers) for event in self.events)
        return replace(history, messages=[replace(event, payload=next(payloads)) for event in self.events])

    def lend(self, state: Any, template: bool = False) -> Objects:
        """Returns what a copy of a state has in place of its constants. A template itself is never a constant."""
        guessed = constants_in(state, *self.callbacks)
        if template:
            guessed.pop(id(state), None)
        new = guessed.keys() - self.loans.keys()
        for key in new:
            if key not in variables:
                with suppress(Exception):  # what cannot be copied has always been shared
                    self.loans[key] = Loan(guessed[key])
                    running.add(self.loans[key])
        for loan in running.copy() if new else ():
            key = id(loan.part)
            if key in new and (key in variables if loan is self.loans.get(key) else loan.is_disputed()):
                running.difference_update([self.loans.pop(key) for key in new & self.loans.keys()])
                raise Disputed(refusal(loan.part))
        shared = self._unchanged(guessed)
        for key, loan in self.loans.items():
            if loan.recalled:
                inner = {id(loan.copies[each]): part for each, part in shared.items() if each in loan.copies}
                shared[key] = loan.stand_in = copy.deepcopy(loan.before, inner)
            elif key in new:
                warn_of_change(loan)
        return shared

    def copy_of(self, state: Any) -> Any:
        """Returns a copy for the decision, which shares what cannot be copied."""
        return copy_of(state, self.lend(state), {})

    def constants(self, state: Any) -> Objects:
        """Returns the constants for a copy that the decision does not get."""
        return self._unchanged(constants_in(state, *self.callbacks))

    def _unchanged(self, guessed: Objects) -> Objects:
        for key, part in guessed.items():
            if key in spoiled:
                raise RuntimeError(refusal(part))
        return {key: part for key, part in guessed.items() if key not in variables}

    async def _repeat(self, client: Transport, attempt: Callable[[], Any]) -> Any:
        while True:
            try:
                result = await client._decide(attempt)
            except Exception:
                if self._is_final():
                    raise
            else:
                if self._is_final():
                    return result

    def _is_final(self) -> bool:
        """Returns whether the last attempt counts. Raises if its changes cannot be told from those of others."""
        if changed := [loan for loan in self.loans.values() if not loan.recalled and loan.is_disputed()]:
            for loan in changed:
                loan.recalled = True
                add(variables, loan.part)
            return False
        recalled = [loan for loan in self.loans.values() if loan.recalled]
        for loan in [loan for loan in recalled if content_of(loan.part) == content_of(loan.stand_in)]:
            if not loan.is_clean():
                loan.image.restore()
        unclear = [loan.part for loan in recalled if not loan.is_clean()]
        for part in unclear:
            add(spoiled, part)
        self._release()
        if unclear:
            raise RuntimeError(refusal(unclear[0]))
        return True

    def _release(self) -> None:
        running.difference_update([*self.loans.values()])
        self.loans = {}


def warn_of_change(loan: Loan) -> None:
    """A change between updates is the application's, but it may have taken an earlier state for its own copy."""
    kind: Any = type(loan.part)
    if kind.__eq__ is object.__eq__:
        with suppress(TypeError):  # it has slots
            if last_seen.get(loan.part, loan.image.content) != loan.image.content:
                log.warning("a %s that states share as a constant has changed. %s", kind.__qualname__, REMEDY)
            last_seen[loan.part] = loan.image.content
