from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping

log = logging.getLogger("leat")


def log_warnings(channel: str, results: Iterable[Mapping[str, object]]) -> None:
    """Logs each different warning that the broker has put into these results."""
    for warning in dict.fromkeys(result["warning"] for result in results if "warning" in result):
        log.warning("%s: %s", channel, warning)
