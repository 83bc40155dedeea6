"""Turns payloads into the application's own types."""

from __future__ import annotations

import codecs
import dataclasses
import functools
import inspect
import json
from collections.abc import Callable
from contextlib import suppress
from types import UnionType
from typing import Any, Protocol

from leat._annotations import form_of, is_annotation, validator_of
from leat._errors import Nack, reason
from leat._forms import Digits, Exact, reachable
from leat._message import Message
from leat._payload import PayloadError


class TypeAdapter(Protocol):
    """That of pydantic."""

    def validate_json(self, data: bytes, /) -> Any: ...


Decoder = Callable[..., Any] | TypeAdapter | UnionType
"""a dataclass or another annotation, a pydantic model or TypeAdapter, or a function of the payload"""


def converter(decode: Decoder) -> Callable[[Any, bytes], Any]:
    """Returns a function of a value and its JSON that applies a decoder. Raises TypeError if decode cannot work."""
    # pydantic gets the JSON, because a strict model takes a string for a time or a UUID only from there.
    if validate := validator_of(decode):
        return lambda _, text: validate(text.removeprefix(codecs.BOM_UTF8))
    if is_annotation(decode):
        with suppress(TypeError):  # the metadata of an Annotated may have no hash. A refusal comes again below
            return _cached(decode)
        return _restoring(decode)
    if not callable(decode) or inspect.iscoroutinefunction(decode):
        raise TypeError("decode must be a dataclass, a pydantic model, or a plain function that takes the payload")
    return lambda value, _: decode(value)


def _restoring(annotation: Any) -> Callable[[Any, bytes], Any]:
    form = form_of(annotation)
    has_decimals = any(isinstance(part, Exact) for part in reachable(form))

    def restore(value: Any, text: bytes) -> Any:
        if has_decimals and type(value) in (dict, list, float):
            return form.convert(*_with_digits(text))
        return form.convert(value, {})

    return restore


_cached: Callable[[Any], Callable[[Any, bytes], Any]] = functools.lru_cache(maxsize=1024)(_restoring)


def _with_digits(text: bytes) -> tuple[Any, Digits]:
    """Decodes JSON, and keeps the digits that its floats have lost."""
    digits: Digits = {}

    def number(written: str) -> float:
        value = float(written)
        digits[id(value)] = written
        return value

    return json.loads(text, parse_float=number), digits


def decoding(decode: Decoder) -> Callable[[Message], Message]:
    """Returns a function that decodes the payload of a message. It raises PayloadError, or the decoder's own Nack."""
    convert = converter(decode)

    def decoded(message: Message) -> Message:
        try:
            return dataclasses.replace(message, payload=convert(message.payload, message.raw))
        except Nack:
            raise
        except Exception as error:
            text = f"missing {error}" if isinstance(error, KeyError) else reason(error) or type(error).__name__
            raise PayloadError(f"decode payload: {text}") from error

    return decoded


def with_decoder(handle: Callable[[Any, Any], Any], decode: Decoder) -> Callable[[Any, Any], Any]:
    """Returns the handler of a projector that decodes its message, or each one of its batch, first."""
    one = decoding(decode)

    def decoded(given: Message | list[Message]) -> Message | list[Message]:
        return [*map(one, given)] if isinstance(given, list) else one(given)

    async def awaiting(tx: Any, message: Any) -> Any:
        return await handle(tx, decoded(message))

    return awaiting if inspect.iscoroutinefunction(handle) else lambda tx, message: handle(tx, decoded(message))
