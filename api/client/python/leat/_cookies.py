"""The cookies of a Client. The broker sets none, but a proxy may, for sticky sessions or a login."""

from __future__ import annotations

import urllib.request
from http.cookiejar import CookieJar, DefaultCookiePolicy
from types import SimpleNamespace
from typing import Any

from leat._http import Response


class Cookies:
    """Threads may share it."""

    def __init__(self) -> None:
        # A cookie without a domain is for its own host only, not for subdomains.
        self.jar = CookieJar(DefaultCookiePolicy(strict_ns_domain=DefaultCookiePolicy.DomainStrictNonDomain))

    def store(self, url: str, response: Response) -> None:
        source: Any = SimpleNamespace(info=lambda: response.headers)
        self.jar.extract_cookies(source, urllib.request.Request(url))

    def header(self, url: str) -> str:
        """Returns the header Cookie of a request, or "" if it has none."""
        self.jar.add_cookie_header(request := urllib.request.Request(url))
        return request.get_header("Cookie", "")
