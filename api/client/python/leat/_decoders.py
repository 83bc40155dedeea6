"""Turns payloads into the application's own types."""

from __future__ import annotations

import codecs
import dataclasses
import inspect
from collections.abc import Callable
from typing import Any, Protocol

from leat._errors import Nack, reason
from leat._message import Message
from leat._payload import PayloadError


class TypeAdapter(Protocol):
    """That of pydantic."""

    def validate_json(self, data: bytes, /) -> Any: ...


Decoder = Callable[..., Any] | TypeAdapter
"""a pydantic model or TypeAdapter, a dataclass, or a function of the payload"""


def converter(decode: Decoder, ignore_unknown: bool = True) -> Callable[[Any, bytes], Any]:
    """Returns a function of a value and its JSON that applies a decoder. Raises TypeError if decode is none.

    :param ignore_unknown: whether a plain dataclass ignores fields that it does not declare.
    """
    # pydantic gets the JSON, because a strict model takes a string for a time or a UUID only from there.
    for method in "model_validate_json", "validate_json", "parse_raw":  # the last one is of pydantic 1
        if validate := getattr(decode, method, None):
            return lambda _, text: validate(text.removeprefix(codecs.BOM_UTF8))
    if not callable(decode) or inspect.iscoroutinefunction(decode):
        raise TypeError("decode must be a pydantic model, a dataclass, or a plain function that takes the payload")
    if isinstance(decode, type) and dataclasses.is_dataclass(decode):
        parameters = inspect.signature(decode).parameters
        # pydantic has its own rule for unknown fields, and its signatures show either a field's name or its alias.
        of_pydantic = hasattr(decode, "__pydantic_validator__") or hasattr(decode, "__pydantic_model__")
        if of_pydantic or any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters.values()):
            return lambda value, _: decode(**value)
        if not ignore_unknown:
            derived = {field.name for field in dataclasses.fields(decode)} - parameters.keys()
            return lambda value, _: decode(**{name: item for name, item in {**value}.items() if name not in derived})
        # A newer publisher may send more fields.
        return lambda value, _: decode(**{name: item for name, item in {**value}.items() if name in parameters})
    return lambda value, _: decode(value)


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
