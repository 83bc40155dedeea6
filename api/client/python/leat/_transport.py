from __future__ import annotations

import asyncio
import inspect
import json
import os
import re
import ssl
import time
import traceback
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cache, cached_property, partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, TypeVar
from urllib.parse import quote, urlencode
from weakref import WeakValueDictionary

from leat._errors import Error, Expired
from leat._http import Request, Response, Route, Stale, cut_off, redirected, unexpected
from leat._payload import dumps, parse
from leat._threads import in_thread
from leat._turns import Line
from leat._values import jsonable

if TYPE_CHECKING:
    from leat._sessions import Sessions, Socket

T = TypeVar("T")

MAX_REDIRECTS = 10
FROM_TOKEN = "raised by the token function of Leat's client"
"""the note on such an exception"""


class Transport:
    """The HTTP requests and WebSockets of a client."""

    def __init__(
        self,
        url: str,
        token: str | Callable[[], str] | None,
        name: str | None,
        ssl: ssl.SSLContext | None,
        auto_cause: bool = True,
        trust_env: bool = False,
    ) -> None:
        self._route = Route(url, ssl, trust_env)
        self._token = token
        self._name = name
        self._identity = url.rstrip("/"), token, ssl
        self._auto_cause = auto_cause
        self._log = ""
        """the log ID in the latest response"""
        self._lines: WeakValueDictionary[tuple[str, str], Line] = WeakValueDictionary()
        """by stream and key: the updates that are under way"""

    async def close(self) -> None:
        """Closes the connections."""
        await self._sessions.close()

    async def call(self, method: str, path: str, body: Any = None, /, **parameters: Any) -> Any:
        """Calls any route of the HTTP API, and returns the JSON response.

        The parameters fill the path, as in `call("GET", "/v1/channels/{name}", name="orders")`. Others are the query.
        There are no retries, except for a GET that meets a stale connection.
        """
        return await self._send(method, path, parameters, None if body is None else dumps(body).encode(), silence=300)

    # Calls wait only in these methods. BlockingClient replaces them, so that the same coroutines need no event loop.

    async def _exchange(self, request: Request, fresh: bool = False) -> Response:
        """Makes one request, with fresh on a new connection. Raises Error or Stale."""
        return await self._sessions.exchange(request, fresh)

    async def _sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def _new_event(self) -> Any:
        return asyncio.Event()

    async def _wait(self, event: Any, seconds: float) -> None:
        """Waits for an event from _new_event, for at most so long."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await event.wait()

    async def _until(self, end: float, call: Callable[[], Awaitable[T]]) -> T:
        """Makes a call, and raises Expired at the monotonic time end."""
        try:
            async with asyncio.timeout(end - time.monotonic()) as scope:
                return await call()
        except TimeoutError:
            if scope.expired():
                raise Expired from None
            raise  # from a function of the application

    async def _decide(self, decide: Callable[[], Any]) -> Any:
        """Calls a function of the application, which may block or return an awaitable."""
        decided = await in_thread(decide)
        return await decided if inspect.isawaitable(decided) else decided

    async def _ask_token(self, token: Callable[[], str]) -> str:
        return token()

    @cached_property
    def _sessions(self) -> Sessions:
        import_late("leat._sessions")
        from leat._sessions import Sessions

        return Sessions(self._route)

    async def _send(
        self,
        method: str,
        path: str,
        parameters: Mapping[str, Any],
        body: bytes | None,
        silence: float,
        headers: Mapping[str, str] | None = None,
    ) -> Any:
        response = await self._request(method, path, parameters, body, silence, headers)
        try:
            result: Any = json.loads(response.body) if response.body else None
        except json.JSONDecodeError as error:
            raise unexpected(self._route.base, response, ", but not with JSON") from error
        if self._log and method == "POST" and path.endswith("/poll"):  # so that Message.of knows the log
            for delivery in (result or {}).get("deliveries", ()):
                delivery["log"] = self._log
        return result

    async def _fetch(
        self, method: str, path: str, parameters: Mapping[str, Any], body: bytes | None, silence: float, listed: str
    ) -> Any:
        """Like _send, for a response with messages in the field listed. See parse."""
        response = await self._request(method, path, parameters, body, silence)
        try:
            return parse(response.body.decode(), listed)
        except json.JSONDecodeError as error:
            raise unexpected(self._route.base, response, ", but not with JSON") from error

    async def _request(
        self,
        method: str,
        path: str,
        parameters: Mapping[str, Any],
        body: bytes | None,
        silence: float,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """Returns a successful response, or raises Error."""
        headers = {**await self._headers(), **(headers or {})}
        if body is not None:
            headers["Content-Type"] = "application/json"
        request, redirects = Request(method.upper(), self._address(path, parameters), headers, body, silence), 0
        while not 200 <= (response := await self._respond(request)).status < 300:
            request, redirects = redirected(request, response, last=redirects == MAX_REDIRECTS), redirects + 1
        self._log = response.headers.get("Leat-Log", "")
        return response

    async def _respond(self, request: Request, fresh: bool = False) -> Response:
        try:
            return await self._exchange(request, fresh)
        except Stale as stale:
            if fresh or request.method not in ("GET", "HEAD"):
                raise cut_off(stale.__cause__) from stale.__cause__
        return await self._respond(request, fresh=True)

    async def _open(self, path: str, parameters: Mapping[str, Any]) -> Socket:
        return await self._sessions.open(self._address(path, parameters), await self._headers())

    async def _headers(self) -> dict[str, str]:
        headers = {}
        if self._name:
            headers["Leat-Client"] = self._name
        if callable(self._token):
            try:
                headers["Authorization"] = f"Bearer {await self._ask_token(self._token)}"
            except Exception as error:
                if not is_from_token(error):
                    with suppress(AttributeError):  # it may be frozen
                        error.add_note(FROM_TOKEN)
                raise
        elif self._token or self._route.credentials:
            headers["Authorization"] = f"Bearer {self._token}" if self._token else self._route.credentials
        return headers

    def _address(self, path: str, parameters: Mapping[str, Any]) -> str:
        """Fills the names in the path. The other parameters are the query."""
        names = re.findall(r"{(\w+)}", path)
        path = path.format_map({name: quote(str(parameters[name]), safe="") for name in names})
        query = [
            (name, _query_value(value))
            for name, given in parameters.items()
            if name not in names and given is not None
            for value in (given if isinstance(given, list) else [given])
        ]
        url = self._route.base + quote(path, safe="%/?:@!$&'()*+,;=")
        return f"{url}{'&' if '?' in path else '?'}{urlencode(query)}" if query else url


@cache
def import_late(module: str) -> None:
    """Imports a slow module at its first use.

    A fork waits for that, because its child would inherit a half-imported module and its lock.
    """
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=partial(import_module, module))
    import_module(module)


def is_from_token(error: BaseException) -> bool:
    return FROM_TOKEN in getattr(error, "__notes__", ())


def lacks_secret(error: BaseException) -> bool:
    """Returns whether the token function has failed for want of a file, an environment variable, a module or a name.

    Anything else may come from an outage of the issuer, even a KeyError: an error response has no "access_token".
    """
    seen: list[BaseException] = []
    cause = error if is_from_token(error) else None
    while cause is not None and cause not in seen:
        if isinstance(cause, FileNotFoundError | PermissionError | IsADirectoryError | NotADirectoryError):
            return cause.filename is not None  # a socket's error has none
        if isinstance(cause, KeyError):
            return any(frame.f_globals is vars(os) for frame, _ in traceback.walk_tb(cause.__traceback__))
        if isinstance(cause, ImportError) or type(cause) is NameError:
            return True
        seen.append(cause)
        # Follow only "raise from". A function may well call its issuer while it handles the lack of a cached token.
        cause = (cause.__cause__ or cause.__context__) if cause.__suppress_context__ else None
    return False


def is_transient(error: BaseException) -> bool:
    """Returns whether a request may succeed later, given that its address has led to the broker before.

    Only the broker's own refusal is permanent then. A proxy may have lost its route, and a token's issuer may be down.
    """
    if is_from_token(error):
        return True
    return isinstance(error, Error) and (error.retryable or error.status >= 500 or error.code == "unexpected_answer")


def log_header(log: str) -> dict[str, str]:
    """Returns the header with which a broker refuses offsets of another log."""
    return {"Leat-Log": log} if log else {}


def _query_value(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return str(jsonable(value) if isinstance(value, datetime | timedelta) else value)
