"""Encoding and decoding of payloads."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Mapping
from typing import Any

from leat._values import jsonable, with_json_keys

_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=jsonable).encode

TEXT = "leat-text"
"""the header of a payload that was a string, although its content type is not JSON"""


def dumps(value: Any) -> str:
    """Returns the JSON of a value."""
    try:
        return _encode(value)
    except TypeError:  # the JSON encoder does not call jsonable for dict keys
        pass
    return _encode(with_json_keys(value))


class PayloadError(ValueError):
    """A handler's decoder has refused a payload, or Python cannot decode its JSON, as when it is nested too deeply."""


class Embedded:
    """A JSON value in a response, with its text. It may be one that Python cannot decode."""

    __slots__ = ("error", "text", "value")

    def __init__(self, text: str, value: Any = None, error: Exception | None = None) -> None:
        self.text, self.value, self.error = text, value, error

    def get(self) -> Any:
        if self.error:
            raise PayloadError(f"cannot decode the message: {self.error}") from self.error
        return self.value


def is_json(content_type: str | None) -> bool:
    media = (content_type or "application/json").partition(";")[0].strip().lower()
    return media == "application/json" or media.endswith("+json")


def encode(payload: Any, content_type: str | None, headers: Mapping[str, Any] | None) -> dict[str, Any]:
    """Returns the fields of a message that have its content."""
    fields: dict[str, Any] = {"contentType": content_type} if content_type else {}
    if isinstance(payload, str) and not is_json(content_type):
        payload, headers = payload.encode(), {**(headers or {}), TEXT: True}
    if isinstance(payload, bytes | bytearray | memoryview):
        fields["payloadBase64"] = base64.b64encode(bytes(payload)).decode()
    else:
        fields["payload"] = payload
    if headers:
        fields["headers"] = dict(headers)
    return fields


def decode(raw: bytes, content_type: str | None, headers: Mapping[str, Any]) -> Any:
    """Returns the value of a payload that the broker did not embed as JSON."""
    try:
        if is_json(content_type):
            return json.loads(raw.decode("utf-8-sig"), parse_constant=_not_json)
        return raw.decode() if TEXT in headers else raw
    except (json.JSONDecodeError, UnicodeDecodeError):
        return raw
    except (ValueError, RecursionError) as error:
        raise PayloadError(f"cannot decode the message: {error}") from error


def _not_json(word: str) -> None:
    raise json.JSONDecodeError("not JSON", word, 0)


_FIELD = re.compile(r'[{,]"(?:payload|headers)":')
_TOKEN = re.compile(r'"(?:[^"\\]++|\\.)*+"|[\[\]{},]')
_value_at = json.JSONDecoder().raw_decode


def parse(text: str, messages: str) -> Any:
    """Decodes a response in which the payload and the headers of each message become an Embedded.

    So one message cannot spoil the others, and its payload keeps its exact text.

    :param messages: the field with the list of messages.
    """
    parts: list[str] = []
    values: list[Embedded] = []
    end = 0
    while field := _FIELD.search(text, end):
        start = field.end()
        parts.append(f"{text[end:start]}{len(values)}")
        try:
            value, end = _value_at(text, start)
            values.append(Embedded(text[start:end], value))
        except (ValueError, RecursionError) as error:
            end = _end_of_value(text, start)
            values.append(Embedded(text[start:end], error=error))
    response = json.loads("".join(parts) + text[end:])
    for message in response.get(messages, ()):
        for name in "payload", "headers":
            if name in message:
                message[name] = values[message[name]]
    return response


def _end_of_value(text: str, start: int) -> int:
    depth = 0
    for token in _TOKEN.finditer(text, start):
        mark = text[token.start()]
        if depth == 0 and mark in ",}":
            return token.start()
        depth += (mark in "[{") - (mark in "]}")
    return len(text)
