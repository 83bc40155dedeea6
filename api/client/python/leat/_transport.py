from __future__ import annotations

import json
import re
import ssl
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from typing import Any
from urllib.parse import quote

import aiohttp
from yarl import URL

from leat._errors import Error, network_errors, refusal
from leat._message import dumps
from leat._values import jsonable


class Transport:
    """The HTTP requests and WebSockets of a client."""

    def __init__(
        self,
        url: str,
        token: str | Callable[[], str] | None,
        name: str | None,
        ssl: ssl.SSLContext | None,
        auto_cause: bool = True,
    ) -> None:
        if not re.match(r"https?://[^/]|unix:/", url):
            raise ValueError("the URL must be like http://127.0.0.1:8080")  # omit the URL: it may contain a password
        self._url = url.rstrip("/")
        self._token = token
        self._name = name
        self._ssl = ssl
        self._identity = self._url, token, ssl
        self._auto_cause = auto_cause
        self._log = ""
        """the log ID in the latest response"""
        self._session: aiohttp.ClientSession | None = None

    async def close(self) -> None:
        """Closes the connections."""
        if self._session:
            await self._session.close()
            self._session = None

    async def call(self, method: str, path: str, body: Any = None, /, **parameters: Any) -> Any:
        """Calls any route of the HTTP API, without retries, and returns the JSON response.

        The parameters fill the path, as in `call("GET", "/v1/channels/{name}", name="orders")`. Others are the query.
        """
        return await self._send(method, path, parameters, None if body is None else dumps(body).encode(), silence=300)

    async def _send(
        self,
        method: str,
        path: str,
        parameters: Mapping[str, Any],
        body: bytes | None,
        silence: float,
        headers: Mapping[str, str] | None = None,
    ) -> Any:
        data = await self._fetch(method, path, parameters, body, silence, headers)
        result: Any = json.loads(data) if data else None
        if self._log and method == "POST" and path.endswith("/poll"):  # so that Message.of knows the log
            for delivery in (result or {}).get("deliveries", ()):
                delivery["log"] = self._log
        return result

    async def _fetch(
        self,
        method: str,
        path: str,
        parameters: Mapping[str, Any],
        body: bytes | None,
        silence: float,
        headers: Mapping[str, str] | None = None,
    ) -> bytes:
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=10, sock_read=silence)
        headers = {**self._headers(), **(headers or {})}
        if body is not None:
            headers["Content-Type"] = "application/json"
        with network_errors():
            async with self._connections().request(
                method,
                self._address(path, parameters),
                data=body,
                headers=headers,
                timeout=timeout,
                raise_for_status=False,  # check the status ourselves: Debian 12's aiohttp ignores a callback here
            ) as response:
                await _check(response)
                data = await response.read()
        self._log = response.headers.get("Leat-Log", "")
        return data

    async def _open(self, path: str, parameters: Mapping[str, Any]) -> aiohttp.ClientWebSocketResponse:
        return await self._connections().ws_connect(
            self._address(path, parameters), headers=self._headers(), max_msg_size=0
        )

    def _connections(self) -> aiohttp.ClientSession:
        if self._session is None:
            connector = (
                aiohttp.UnixConnector(self._url.removeprefix("unix:"), limit=0)
                if self._url.startswith("unix:")
                else aiohttp.TCPConnector(limit=0, ssl=self._ssl or True)
            )
            self._session = aiohttp.ClientSession(connector=connector, raise_for_status=_check)
        return self._session

    def _headers(self) -> dict[str, str]:
        headers = {}
        if self._name:
            headers["Leat-Client"] = self._name
        if self._token:
            headers["Authorization"] = f"Bearer {self._token() if callable(self._token) else self._token}"
        return headers

    def _address(self, path: str, parameters: Mapping[str, Any]) -> URL:
        """Fills the names in the path. The other parameters are the query."""
        names = re.findall(r"{(\w+)}", path)
        path = path.format_map({name: quote(str(parameters[name]), safe="") for name in names})
        query = [
            (name, _query_value(value))
            for name, given in parameters.items()
            if name not in names and given is not None
            for value in (given if isinstance(given, list) else [given])
        ]
        base = "http://localhost" if self._url.startswith("unix:") else self._url
        return URL(base + path, encoded=True).with_query(query)


def log_header(log: str) -> dict[str, str]:
    """Returns the header with which a broker refuses offsets of another log."""
    return {"Leat-Log": log} if log else {}


def _query_value(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return str(jsonable(value) if isinstance(value, datetime | timedelta) else value)


async def _check(response: aiohttp.ClientResponse) -> None:
    """Raises an Error for an error response."""
    if response.status < 400:
        return
    data = await response.read()
    after = response.headers.get("Retry-After", "")
    retry_after = float(after) if after.isdecimal() else 0
    if response.content_type == "application/problem+json":
        raise refusal(json.loads(data), retry_after)
    raise Error(  # the response came from a proxy, not the broker
        "unexpected_answer",
        f"{response.url.host} responded with {response.status} {response.reason}",
        retryable=response.status in (408, 429) or response.status >= 500,
        uncertain=response.status >= 500,
        retry_after=retry_after,
        status=response.status,
    )
