"""What the blocking and the asynchronous connections have in common: the route to the broker, and its responses."""

from __future__ import annotations

import base64
import json
import math
import re
import ssl
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import SplitResult, unquote_to_bytes, urljoin, urlsplit

from leat._errors import Error, refusal

CONNECT_TIMEOUT = 10.0
PROXY_LIMITS = {
    413: ": the request exceeds the size limit of a proxy in front of the broker; "
    "raise that limit (client_max_body_size in nginx), or send less at once",
    504: ": the request takes longer than a proxy in front of the broker allows; raise that timeout",
}


class Route:
    """How a client reaches its broker."""

    def __init__(self, url: str, ssl: ssl.SSLContext | None, trust_env: bool) -> None:
        if not re.match(r"https?://[^/]|unix:/", url):
            raise ValueError("the URL must be like http://127.0.0.1:8080")  # omit the URL: it may contain a password
        self.ssl = ssl
        self.socket = url.removeprefix("unix:").rstrip("/") if url.startswith("unix:") else ""
        parts = urlsplit("http://localhost" if self.socket else url.rstrip("/"))
        self.base = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}"
        self.credentials = basic_credentials(parts)
        self.proxies: dict[str, str] = {}
        if trust_env and not self.socket:
            from urllib.request import getproxies_environment  # slow to import

            self.proxies = getproxies_environment()
            self.proxy(self.base)  # raises if it cannot be used

    def proxy(self, url: str) -> str | None:
        """Returns the URL of the proxy through which a request has to go."""
        if not self.proxies:
            return None
        from urllib.request import proxy_bypass_environment  # type: ignore[attr-defined]

        parts = urlsplit(url)
        proxy = self.proxies.get(parts.scheme)
        if not proxy or any(proxy_bypass_environment(host, self.proxies) for host in (parts.netloc, parts.hostname)):
            return None
        if "://" in proxy and not proxy.lower().startswith("http://"):
            raise ValueError(f"{parts.scheme.upper()}_PROXY must be like http://proxy.example:3128")
        return proxy if "://" in proxy else f"http://{proxy}"


def basic_credentials(url: SplitResult) -> str:
    """Returns the value of an Authorization header for the user and password in a URL, or "" if it has none."""
    if url.username is None:
        return ""
    return "Basic " + base64.b64encode(unquote_to_bytes(f"{url.username}:{url.password or ''}")).decode()


class Request(NamedTuple):
    method: str
    url: str
    headers: dict[str, str]
    body: bytes | None
    silence: float
    """how long the broker may be silent, in seconds"""
    deadline: float = math.inf
    """the monotonic time at which a blocking call ends, even if its body is still being sent"""


class Response(NamedTuple):
    status: int
    reason: str
    headers: Any
    """a mapping that ignores the case of names"""
    body: bytes


class Stale(Exception):
    """A connection ended before the response began, perhaps while it was idle. Its cause says how."""


def unreachable(detail: str) -> Error:
    return Error("unreachable", detail, retryable=True)


def connection_lost(cause: BaseException | None) -> Error:
    return Error("connection_lost", str(cause) or type(cause).__name__, retryable=True, uncertain=True)


def cut_off(cause: BaseException | None) -> Error:
    """Returns the error for a connection that the other side has ended before the response was complete."""
    detail = (
        f"the response was cut off ({str(cause) or type(cause).__name__}): "
        "the broker may have stopped, or a proxy may limit the time of a whole response"
    )
    return Error("connection_lost", detail, retryable=True, uncertain=True)


def error_of(url: str, response: Response) -> Error:
    """Returns the broker's refusal, or else the error for a response that a proxy gave in its place."""
    if response.headers.get("Content-Type", "").lower().startswith("application/problem+json"):
        with suppress(ValueError, TypeError, KeyError, AttributeError):  # it lacks what the broker always sends
            problem = json.loads(response.body)
            if "type" not in problem or problem["type"].startswith("urn:leat:problem:"):
                return refusal(problem, retry_after(response))
    if response.status == 400 and urlsplit(url).scheme in ("http", "ws"):
        return unexpected(url, response, ": if the server expects TLS, begin its URL with https://")
    return unexpected(url, response, PROXY_LIMITS.get(response.status, ""))


def unexpected(url: str, response: Response, more: str = "") -> Error:
    return Error(
        "unexpected_answer",
        f"{urlsplit(url).hostname} responded with {response.status} {response.reason}{more}",
        retryable=response.status in (408, 429) or response.status >= 500,
        uncertain=response.status >= 500,
        retry_after=retry_after(response),
        status=response.status,
    )


def retry_after(response: Response) -> float:
    after = response.headers.get("Retry-After", "")
    return float(after) if after.isdecimal() else 0


def redirected(request: Request, response: Response, last: bool) -> Request:
    """Returns the request to which a response redirects. Raises the response's error if there is none.

    A redirect that asks for a GET in the place of a write is an error: that GET would pass for the write's success.

    :param last: whether the client has followed enough redirects.
    """
    location = response.headers.get("Location")
    if response.status not in (301, 302, 303, 307, 308) or not location:
        raise error_of(request.url, response)
    url = urljoin(request.url, location)
    old, new = urlsplit(request.url), urlsplit(url)
    becomes_get = response.status == 303 or (response.status in (301, 302) and request.method == "POST")
    if last or new.scheme not in ("http", "https") or (becomes_get and request.method not in ("GET", "HEAD")):
        raise unexpected(request.url, response, f": the new address is {url}")
    headers = dict(request.headers)
    if origin(old) != origin(new):
        headers.pop("Authorization", None)
    return request._replace(url=url, headers=headers)


def origin(url: SplitResult) -> tuple[str, str, int]:
    return url.scheme, url.hostname or "", url.port or (443 if url.scheme == "https" else 80)
