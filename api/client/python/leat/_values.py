"""Python's values in the forms that the broker takes."""

from __future__ import annotations

import dataclasses
import json
import math
import re
from collections.abc import Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

Duration = float | timedelta | str
"""seconds, a timedelta, or text such as 1h30m, 7d or PT30S"""

Key = str | UUID

_UNITS = {
    name: factor
    for names, factor in {
        "ns": 1e-9,
        "us µs μs": 1e-6,
        "ms msec millisecond milliseconds": 1e-3,
        "s sec secs second seconds": 1,
        "m min mins minute minutes": 60,
        "h hr hrs hour hours": 3600,
        "d day days": 86_400,
        "w week weeks": 604_800,
    }.items()
    for name in names.split()
}
_WANTED = '{} must be a number of seconds, a timedelta, or a duration such as "5m", not {!r}'
_TERM = re.compile(r"([0-9]++\.?[0-9]*+|\.[0-9]++)\s*+([^\W\d_]++)\s*+")
_ISO_8601 = re.compile(r"P((?:[0-9]+[WD])*)(?:T((?:[0-9.]+[HMS])+))?")


def seconds(name: str, value: Duration) -> float:
    """Returns the length of a duration. name is the argument that has it, for errors."""
    if isinstance(value, timedelta):
        return value.total_seconds()
    try:
        length = _parse(value) if isinstance(value, str) else float(value)
    except TypeError:
        raise TypeError(_WANTED.format(name, value)) from None
    if length is None or not math.isfinite(length):
        raise ValueError(_WANTED.format(name, value))
    return length


def _parse(text: str) -> float | None:
    """Reads the durations that the broker reads."""
    text = text.strip()
    sign = -1 if text.startswith("-") else 1
    text = text[1:] if text.startswith(("-", "+")) else text
    if text == "0":
        return 0
    if iso := _ISO_8601.fullmatch(text):
        text = (iso[1] + (iso[2] or "")).lower()
    total, at = 0.0, 0
    while term := _TERM.match(text, at):
        if term[2] == "M" or term[2].lower() not in _UNITS:  # M could be minutes or months
            return None
        total, at = total + float(term[1]) * _UNITS[term[2].lower()], term.end()
    return sign * total if 0 < at == len(text) else None


def duration(name: str, value: Duration | None) -> str | None:
    return None if value is None else f"{seconds(name, value):.9f}s"


def moment(name: str, value: datetime | None) -> str | None:
    if value is not None and not isinstance(value, datetime):
        raise TypeError(f"{name} must be a datetime, not {value!r}")
    return None if value is None else value.astimezone().isoformat()


def used(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Leaves out the optional fields that are empty, because a broker refuses any field that it does not know yet."""
    return {name: value for name, value in fields.items() if value}


def jsonable(value: Any) -> Any:
    """Converts a value that the json module cannot serialize. leat._annotations has the way back for each type."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    match value:
        case UUID() | Decimal():
            return str(value)
        case date() | time():
            return value.isoformat()
        case timedelta():  # ISO 8601, which the broker reads too
            length = f"{abs(value) // timedelta(seconds=1)}.{abs(value).microseconds:06}".rstrip("0").rstrip(".")
            return f"-PT{length}S" if value < timedelta() else f"PT{length}S"
        case Enum():
            return value.value
    # pydantic 2 and 1. Aliases are the names that a model reads.
    if hasattr(type(value), "model_dump"):
        return value.model_dump(mode="json", by_alias=True)
    if hasattr(type(value), "__fields__") and hasattr(type(value), "json"):
        return json.loads(value.json(by_alias=True))
    raise TypeError(f"a {type(value).__name__} cannot be sent as JSON: convert it to a dict, a list, a str or a number")


def timedelta_of(text: str) -> timedelta:
    """Reads what jsonable makes of a timedelta, to the microsecond, or else any duration that the broker reads."""
    if own := re.fullmatch(r"(-?)PT([0-9]+)(\.[0-9]+)?S", text):
        length = timedelta(seconds=int(own[2])) + timedelta(seconds=float(own[3] or 0))
        return -length if own[1] else length
    return timedelta(seconds=seconds("a timedelta", text))


def with_json_keys(value: Any) -> Any:
    """Returns a copy in which jsonable has converted the keys of dicts that are UUIDs, dates and the like."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        value = jsonable(value)
    if isinstance(value, list | tuple):
        return [with_json_keys(item) for item in value]
    if not isinstance(value, dict):
        return value
    converted = UUID | Decimal | date | time | timedelta | Enum
    return {jsonable(key) if isinstance(key, converted) else key: with_json_keys(item) for key, item in value.items()}
