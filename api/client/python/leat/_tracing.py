"""Gives each message the trace context of its caller, if the program uses OpenTelemetry."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from leat._transport import import_late

TRACE_HEADER = re.compile(
    r"traceparent|tracestate|b3|x-b3-.*|uber-trace-id|x-amzn-trace-id|ot-tracer-.*|x-cloud-trace-context", re.IGNORECASE
)
"""The broker ignores these when it compares a duplicate. Baggage is left out, because it may have personal data"""


def current_span() -> Any:
    """Returns the caller's span, or None. It does not import OpenTelemetry into a program that has not."""
    get = getattr(sys.modules.get("opentelemetry.trace"), "get_current_span", None)
    return span if get and (span := get()).get_span_context().is_valid else None


def with_trace(headers: Mapping[str, Any]) -> Mapping[str, Any]:
    """Adds the caller's trace context to the headers of a message, unless they have one."""
    if current_span() is None or any(TRACE_HEADER.fullmatch(str(name)) for name in headers):
        return headers
    if not hasattr(sys.modules.get("opentelemetry"), "propagate"):
        import_late("opentelemetry.propagate")
    carrier: dict[str, str] = {}
    sys.modules["opentelemetry.propagate"].inject(carrier)
    return {**{name: value for name, value in carrier.items() if TRACE_HEADER.fullmatch(name)}, **headers}


@contextmanager
def on_behalf_of(spans: Sequence[Any]) -> Iterator[None]:
    """Runs a request in the span of its callers, or in none if they differ.

    The broker gives a message without a trace context that of its request, which must not be another caller's.
    """
    span = spans[0] if all(other is spans[0] for other in spans) else None
    if span is current_span():
        yield
        return
    trace = sys.modules["opentelemetry.trace"]
    with trace.use_span(span or trace.INVALID_SPAN, record_exception=False, set_status_on_exception=False):
        yield
