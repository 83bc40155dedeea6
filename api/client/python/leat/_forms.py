"""The forms that Python's types have in JSON, and the way back from each. It undoes jsonable of leat._values."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from enum import Flag
from itertools import combinations, repeat
from types import NoneType
from typing import Any, TypeGuard

from leat._errors import Nack, reason
from leat._payload import dumps

Digits = dict[int, str]
"""the JSON text of each float of a payload, by the float's id"""

KINDS: dict[type, str] = {
    NoneType: "null",
    bool: "a boolean",
    int: "a number",
    float: "a number with a fraction",
    str: "a string",
    list: "an array",
    dict: "an object",
}


class Misfit(ValueError):
    """A value does not fit its annotation. The text omits the value, which may be personal data."""

    path = ""

    def __str__(self) -> str:
        return f"{self.path.removeprefix('.')}: {self.args[0]}" if self.path else str(self.args[0])


def within(step: str, error: Exception) -> Exception:
    """Returns the error to raise for one that has occurred in a field or an item."""
    if isinstance(error, Nack):
        return error
    misfit = error if isinstance(error, Misfit) else Misfit(reason(error) or type(error).__name__)
    if misfit is not error:
        misfit.__cause__ = error
    misfit.path = step + misfit.path
    return misfit


class Form:
    """The form of a type. This base class is that of Any, and takes every value as it is."""

    kinds: Collection[type] = KINDS
    """what json.loads returns for this client's encoding of the type"""
    tolerated: Collection[type] = ()
    """the other kinds that it takes, because other languages send them"""
    unchanged: type | None = None
    """a kind that needs neither a check nor a conversion"""
    converts = False
    """whether the result differs from the JSON value, apart from what the parts do"""
    hashable = True

    def __init__(self, name: str) -> None:
        self.name = name

    def convert(self, value: Any, digits: Digits) -> Any:
        return value

    def parts(self) -> Iterable[Form]:
        return ()

    def prepare(self) -> None:
        """Runs when all forms of a recursive type exist. Raises TypeError if values would be ambiguous."""

    def misfit(self, value: Any) -> Misfit:
        return Misfit(f"expected {self.name}, got {KINDS.get(type(value), type(value).__name__)}")


def reachable(form: Form) -> list[Form]:
    """Returns a form, its parts, their parts, and so on."""
    found = [form]
    for each in found:
        found.extend(part for part in each.parts() if part not in found)
    return found


def is_plain(form: Form) -> bool:
    """Returns whether a value that fits a form stays as it is."""
    return not any(each.converts for each in reachable(form))


class Scalar(Form):
    """A type that a function makes of a JSON value. Without a function, the value stays."""

    def __init__(self, name: str, kinds: Collection[type], make: Callable[[Any], Any] | None = None) -> None:
        self.name, self.kinds, self.make, self.converts = name, kinds, make, make is not None
        self.unchanged = None if make else next(iter(kinds))

    def convert(self, value: Any, digits: Digits) -> Any:
        if type(value) not in self.kinds:
            raise self.misfit(value)
        return self.make(value) if self.make else value


class Number(Scalar):
    """An int, a float or a bool. Python computes with all three alike, so a field of one takes the others too."""

    tolerated = int, float, bool

    def convert(self, value: Any, digits: Digits) -> Any:
        if type(value) is float and self.unchanged is int and value.is_integer() and abs(value) < 2**53:
            return int(value)
        if type(value) not in self.tolerated:
            raise self.misfit(value)
        return value


class Text(Scalar):
    """A type that is parsed from a string."""

    def convert(self, value: Any, digits: Digits) -> Any:
        if type(value) is not str:
            raise self.misfit(value)
        try:
            return super().convert(value, digits)
        except (ValueError, OverflowError) as error:
            raise Misfit(f"the string is not a valid {self.name}") from error


class Exact(Form):
    """A Decimal."""

    kinds, tolerated, converts = (str,), (int, float), True

    def __init__(self, cls: type[Decimal]) -> None:
        self.name, self.cls = cls.__name__, cls

    def convert(self, value: Any, digits: Digits) -> Any:
        if type(value) not in (str, int, float):
            raise self.misfit(value)
        try:
            return self.cls(digits[id(value)] if type(value) is float else value)
        except InvalidOperation as error:
            raise Misfit(f"the string is not a valid {self.name}") from error


class Choice(Form):
    """A Literal, or an enum. That may have more values than members, by its _missing_ or as a Flag."""

    def __init__(self, name: str, members: Iterable[Any], enum: Any = None) -> None:
        encoded = [(json.loads(dumps(member)), member) for member in members]
        self.name, self.enum, self.values = name, enum, [value for value, _ in encoded]
        self.members = {self.key(value): member for value, member in encoded}
        if any(self.members[self.key(value)] is not member for value, member in encoded):
            raise TypeError(f"two values of {name} look the same in JSON. Change one of them")
        self.kinds = {type(value) for value in self.values}
        self.tolerated = (int, float) if self.kinds & {int, float} else ()
        self.converts = any(type(value) is not type(member) for value, member in encoded)
        self.listed = not (enum and issubclass(enum, Flag))
        """whether values has all that this client sends"""

    @staticmethod
    def key(value: Any) -> object:
        kind = type(value)  # True equals 1, and a container has no hash
        return (json.dumps(value, sort_keys=True),) if kind is bool or kind is list or kind is dict else value

    def convert(self, value: Any, digits: Digits) -> Any:
        if type(value) not in self.kinds and type(value) not in self.tolerated:
            raise self.misfit(value)
        try:
            key = self.key(value)
            return self.enum(value) if self.enum and key not in self.members else self.members[key]
        except (KeyError, ValueError) as error:
            raise Misfit(f"not a value of {self.name}") from error


class Array(Form):
    """A collection whose items have one form or, if it is fixed, one each."""

    kinds = (list,)

    def __init__(self, name: str, make: Callable[[list[Any]], Any], items: list[Form], fixed: bool = False) -> None:
        self.name, self.make, self.items, self.fixed, self.converts = name, make, items, fixed, make is not list
        self.optional = 0
        """the number of items at the end that have a default"""
        self.tolerated = () if fixed else (NoneType,)

    def parts(self) -> Iterable[Form]:
        return self.items

    def convert(self, value: Any, digits: Digits) -> Any:
        if value is None and not self.fixed:  # Go's nil slice
            return self.make([])
        if type(value) is not list:
            raise self.misfit(value)
        if self.fixed and not 0 <= len(self.items) - len(value) <= self.optional:
            raise Misfit(f"expected {len(self.items)} items, got {len(value)}")
        items: list[Any] = []
        try:
            for item, form in zip(value, self.items if self.fixed else repeat(self.items[0]), strict=False):
                items.append(item if type(item) is form.unchanged else form.convert(item, digits))
        except Exception as error:
            raise within(f"[{len(items)}]", error)  # noqa: B904 (within keeps the cause)
        return self.make(items)


class Table(Form):
    """A dict. JSON has only strings as keys, so a key such as 1 or True is in quotes."""

    kinds, tolerated = (dict,), (NoneType,)

    def __init__(self, name: str, make: Callable[[dict[Any, Any]], Any], key: Form, item: Form) -> None:
        self.name, self.make, self.key, self.item, self.converts = name, make, key, item, make is not dict
        self.quoted = False

    def parts(self) -> Iterable[Form]:
        return self.key, self.item

    def prepare(self) -> None:
        kinds = {kind for member in members_of(self.key) for kind in member.kinds}
        if kinds == KINDS.keys():
            return
        if kinds & {list, dict} or (str in kinds and len(kinds) > 1):
            raise TypeError(f"the keys of {self.name} cannot be restored from JSON's strings. Use one scalar type")
        self.quoted = str not in kinds
        self.converts |= self.quoted

    def convert(self, value: Any, digits: Digits) -> Any:
        if value is None:  # Go's nil map
            return self.make({})
        if type(value) is not dict:
            raise self.misfit(value)
        items = {}
        for name, item in value.items():
            try:
                key = self.key.convert(self.unquoted(name) if self.quoted else name, digits)
                items[key] = self.item.convert(item, digits)
            except Exception as error:
                raise within(f"[{name!r}]", error)  # noqa: B904
        return self.make(items)

    def unquoted(self, name: str) -> Any:
        try:
            return json.loads(name)
        except ValueError:
            raise Misfit(f"the key is not a valid {self.key.name}") from None


class Record(Form):
    """A dataclass or a TypedDict. Its fields are added later, since they may refer to it."""

    kinds = (dict,)

    def __init__(self, name: str, make: Callable[..., Any], keeps_unknown: bool) -> None:
        self.name, self.make, self.converts = name, make, make is not dict
        self.keeps_unknown = keeps_unknown
        """whether make gets the fields that it does not declare. A newer publisher may send some"""
        self.fields: dict[str, Form] = {}
        self.required: set[str] = set()
        self.sent: set[str] = set()
        """the fields that this client always sends"""
        self.assigned: list[str] = []
        """the fields that make does not take"""

    def parts(self) -> Iterable[Form]:
        return self.fields.values()

    def convert(self, value: Any, digits: Digits) -> Any:
        if type(value) is not dict:
            raise self.misfit(value)
        fields, arguments = self.fields, {}
        try:
            for name, item in value.items():
                if form := fields.get(name):
                    stays = type(item) is form.unchanged or (item is None and not fits(form, None))
                    arguments[name] = item if stays else form.convert(item, digits)
                elif self.keeps_unknown:
                    arguments[name] = item
        except Exception as error:
            raise within(f".{name}", error)  # noqa: B904
        if not arguments.keys() >= self.required:
            raise within(f".{min(self.required - arguments.keys())}", Misfit("missing"))
        if not self.assigned:
            return self.make(**arguments)
        assigned = {name: arguments.pop(name) for name in self.assigned if name in arguments}
        made = self.make(**arguments)
        for name, item in assigned.items():
            object.__setattr__(made, name, item)  # the class may be frozen
        return made


class OneOf(Form):
    """A union. With one member, it stands for a recursive alias."""

    def __init__(self, name: str, members: list[Form]) -> None:
        self.name, self.members = name, members
        self.candidates: dict[type, list[Form]] = {}
        """the members to try for each kind, in order"""
        self.records: list[Record] = []
        """the members among which an object has to choose"""
        self.tags: set[str] = set()
        """the fields whose values tell records apart"""

    def parts(self) -> Iterable[Form]:
        return self.members

    def prepare(self) -> None:
        members = members_of(self)
        for kind in KINDS:
            found = [member for member in members if kind in member.kinds]
            if not all(map(is_plain, found)):
                for a, b in combinations(found, 2):
                    self.tell_apart(a, b)
            # A listed value goes before a type that tolerates it, and a Decimal keeps a number best.
            tolerant = [member for member in members if kind in member.tolerated and member not in found]
            found.sort(key=lambda member: not isinstance(member, Choice))
            self.candidates[kind] = found + sorted(tolerant, key=lambda member: not isinstance(member, Exact))

    def tell_apart(self, a: Form, b: Form) -> None:
        if isinstance(a, Record) and isinstance(b, Record):
            tags = {name for name in a.sent & b.sent if exclusive(a.fields[name], b.fields[name])}
            self.tags |= tags
            self.records += [record for record in (a, b) if record not in self.records]
            if tags or a.sent - b.fields.keys() or b.sent - a.fields.keys():
                return
        elif exclusive(a, b) or (dict not in a.kinds and is_plain(a) and is_plain(b)):
            return
        raise TypeError(
            f"{a.name} and {b.name} look the same in JSON. Keep one of them, or use dataclasses that differ in a field "
            'such as type: Literal["paid"]'
        )

    def convert(self, value: Any, digits: Digits) -> Any:
        if self.records and type(value) is dict:
            return self.closest(value).convert(value, digits)
        candidates = self.candidates.get(type(value))
        if not candidates:
            raise self.misfit(value)
        for member in candidates[:-1]:
            with suppress(Misfit):
                return member.convert(value, digits)
        return candidates[-1].convert(value, digits)

    def closest(self, value: dict[str, Any]) -> Record:
        """Selects a record by its tags and the names of its fields, so that a bad value never selects another one."""
        ranks: dict[tuple[int, int], list[Record]] = {}
        for record in self.records:
            known = value.keys() & record.fields.keys()
            if (known or not value) and all(fits(record.fields[tag], value[tag]) for tag in known & self.tags):
                ranks.setdefault((len(known), -len(record.sent - known)), []).append(record)
        best = ranks[max(ranks)] if ranks else []
        if len(best) != 1:
            by = " and ".join(sorted(self.tags)) or "fields"
            raise Misfit(f"by its {by}, the object is {'more than one' if best else 'none'} of {self.name}")
        return best[0]


def members_of(form: Form) -> list[Form]:
    """Returns the members of a union and of the unions in it, or else the form itself."""
    found = [form]
    for each in found:
        if isinstance(each, OneOf):
            found.extend(member for member in each.members if member not in found)
    return [each for each in found if not isinstance(each, OneOf)]


def exclusive(a: Form, b: Form) -> bool:
    """Returns whether one of two scalar forms lists its values, and the other takes none of them."""
    if any(dict in member.kinds or list in member.kinds for member in members_of(a) + members_of(b)):
        return False
    pairs = [(x, y) if is_listed(x) else (y, x) for x in members_of(a) for y in members_of(b)]
    return all(is_listed(x) and not any(type(v) in y.kinds and fits(y, v) for v in x.values) for x, y in pairs)


def is_listed(form: Form) -> TypeGuard[Choice]:
    return isinstance(form, Choice) and form.listed


def fits(form: Form, value: Any) -> bool:
    try:
        form.convert(value, {id(value): str(value)})
    except Misfit:
        return False
    return True
