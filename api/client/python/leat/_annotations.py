"""Reads a type annotation, and builds the form that restores its values from JSON."""

from __future__ import annotations

import dataclasses
import inspect
import sys
import typing
from collections import Counter, OrderedDict, abc, defaultdict, deque
from collections.abc import Callable
from dataclasses import InitVar, dataclass, field
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from types import NoneType, UnionType
from typing import Any, ForwardRef, NewType, TypeVar, get_args, get_origin
from uuid import UUID

from leat._forms import KINDS, Array, Choice, Exact, Form, Number, OneOf, Record, Scalar, Table, Text, members_of
from leat._payload import dumps
from leat._values import timedelta_of

_CONCRETE: dict[Any, type] = {
    **dict.fromkeys([abc.Iterable, abc.Collection, abc.Sequence, abc.MutableSequence], list),
    **dict.fromkeys([abc.Mapping, abc.MutableMapping], dict),
    abc.Set: frozenset,
    abc.MutableSet: set,
    typing.LiteralString: str,
    None: NoneType,
}
_COLLECTIONS = Counter, OrderedDict, dict, list, tuple, set, frozenset, deque
_FIELDS = "__dataclass_fields__"
_ANY = Form("Any")


def validator_of(cls: Any) -> Callable[[bytes], Any] | None:
    """Returns the function with which a pydantic model or TypeAdapter decodes JSON."""
    methods = "model_validate_json", "validate_json", "parse_raw"  # the last one is of pydantic 1
    return next((getattr(cls, name) for name in methods if hasattr(cls, name)), None)


def is_annotation(decode: Any) -> bool:
    """Returns whether a decoder describes the payload. Other classes, such as int, are functions of it."""
    if get_origin(decode) or isinstance(decode, NewType) or _is_alias(decode):
        return True
    return isinstance(decode, type) and (
        dataclasses.is_dataclass(decode)
        or issubclass(decode, Enum | UUID | Decimal | date | time | timedelta)
        or _is_named_tuple(decode)
        or _is_typed_dict(decode)
    )


def form_of(annotation: Any) -> Form:
    """Raises TypeError for an annotation whose values cannot be restored."""
    builder = _Builder()
    try:
        form = builder.form(annotation, _Scope())
        # A union needs to know whether its tables convert their keys.
        for part in sorted(builder.places, key=lambda part: isinstance(part, OneOf)):
            builder.place = builder.places[part]
            part.prepare()
    except (TypeError, RecursionError) as error:
        place = builder.place or _name(annotation)
        raise TypeError(f"decode cannot fill {place}: {error}, or pass a function as decode") from error
    return form


@dataclass(eq=False)
class _Scope:
    """The class or alias in which an annotation is written, with the forms of its type variables."""

    owner: Any = None
    variables: dict[Any, Form] = field(default_factory=dict)
    this: Form = _ANY
    """what Self means"""

    def evaluate(self, hint: str | ForwardRef) -> Any:
        owner = self.owner
        module: Any = getattr(hint, "__forward_module__", None) or getattr(owner, "__module__", "")
        names = dict(getattr(sys.modules.get(module), "__dict__", {}))
        members = getattr(owner, "__dict__", {}).items()
        names |= {name: member for name, member in members if isinstance(member, type) or get_origin(member)}
        names |= {each.__name__: each for each in (owner, *getattr(owner, "__type_params__", ())) if each}
        try:
            return eval(_name(hint), names)  # the program's own annotation, as in typing.get_type_hints
        except (NameError, AttributeError, SyntaxError) as error:
            raise TypeError(f"{error}. Define or import it at the top of its module, outside TYPE_CHECKING") from error


class _Builder:
    def __init__(self) -> None:
        self.known: dict[object, Form] = {}
        """the forms so far. A recursive type finds itself here"""
        self.place = ""
        """the field that is being read, for errors"""
        self.places: dict[Form, str] = {}

    def form(self, hint: Any, scope: _Scope) -> Form:
        origin, arguments = get_origin(hint) or hint, get_args(hint)
        if isinstance(hint, str | ForwardRef):
            return self.alias((_name(hint), scope), _name(hint), lambda: self.form(scope.evaluate(hint), scope))
        if isinstance(hint, TypeVar):
            return scope.variables.get(hint) or self.unbound(hint, scope)
        if isinstance(hint, NewType):
            return self.form(hint.__supertype__, _Scope(hint))
        if isinstance(hint, InitVar):
            return self.form(hint.type, scope)
        if origin is typing.Annotated or _is_qualifier(origin):
            return self.form(arguments[0], scope) if arguments else _ANY
        if origin in (Any, object, abc.Hashable, InitVar):
            return _ANY
        if origin is typing.Self:
            return scope.this
        if origin is typing.Literal:
            return self.once((origin, repr(hint), arguments), lambda: Choice(_name(hint), arguments))
        origin = _CONCRETE.get(origin, origin)
        if origin is abc.Callable or not (isinstance(origin, type) or origin is typing.Union or _is_alias(origin)):
            raise TypeError(f"{_name(hint)} has no form in JSON. Change the annotation")
        forms = [self.form(argument, scope) for argument in arguments if argument is not ...]
        if origin in (typing.Union, UnionType):
            return self.union(forms)
        if _is_alias(origin):
            inner = _Scope(origin, dict(zip(origin.__type_params__, forms, strict=False)))
            return self.alias((origin, *forms), _name(hint), lambda: self.form(origin.__value__, inner))
        fixed = origin is tuple and hint not in (tuple, typing.Tuple) and ... not in arguments  # noqa: UP006
        key = origin, fixed, *forms
        return self.once(key, lambda: self.of_class(key, _name(hint), origin, forms, fixed))

    def once(self, key: object, build: Callable[[], Form]) -> Form:
        if key not in self.known:
            self.known[key] = build()
            self.places.setdefault(self.known[key], self.place)
        return self.known[key]

    def alias(self, key: object, name: str, build: Callable[[], Form]) -> Form:
        """Builds a form that may contain itself under a name. Only those references go through a stand-in."""
        if key not in self.known:
            self.known[key] = stand_in = OneOf(name, [])
            self.known[key] = form = build()
            stand_in.members.append(form)
            self.places[stand_in] = self.place
        return self.known[key]

    def union(self, forms: list[Form]) -> Form:
        return self.once((UnionType, *forms), lambda: OneOf(" | ".join(form.name for form in forms), forms))

    def unbound(self, variable: TypeVar, scope: _Scope) -> Form:
        hints = variable.__constraints__ or [variable.__bound__ or Any]
        return self.union([self.form(hint, scope) for hint in hints])

    def of_class(self, key: object, name: str, cls: Any, forms: list[Form], fixed: bool) -> Form:
        if issubclass(cls, Enum):
            return Choice(name, cls.__members__.values(), cls)
        if validate := validator_of(cls):
            is_root = getattr(cls, "__pydantic_root_model__", False) or getattr(cls, "__custom_root_type__", False)
            kinds = KINDS.keys() - {NoneType} if is_root else {dict}
            return Scalar(name, kinds, lambda value: validate(dumps(value).encode()))
        # A dataclass of pydantic has its own rule for unknown fields and aliases.
        if hasattr(cls, "__pydantic_validator__") or hasattr(cls, "__pydantic_model__"):
            return Scalar(name, [dict], lambda value: cls(**value))
        if dataclasses.is_dataclass(cls):
            return self.of_dataclass(key, name, cls, forms)
        if _is_typed_dict(cls):
            return self.of_typed_dict(key, name, cls, forms)
        if _is_named_tuple(cls):
            return self.of_named_tuple(key, name, cls, forms)
        if issubclass(cls, _COLLECTIONS):
            return self.of_collection(name, cls, forms, fixed)
        return _scalar(name, cls)

    def of_collection(self, name: str, cls: Any, forms: list[Form], fixed: bool) -> Form:
        if issubclass(cls, defaultdict):
            raise TypeError("JSON does not keep the default_factory of a defaultdict. Use a dict or a Counter")
        if cls not in _COLLECTIONS:  # a subclass names its items in its bases
            scope = _Scope(cls, dict(zip(getattr(cls, "__parameters__", ()), forms, strict=False)))
            bases = vars(cls).get("__orig_bases__", cls.__bases__)
            base = self.form(next(base for base in bases if issubclass(get_origin(base) or base, _COLLECTIONS)), scope)
            forms, fixed = list(base.parts()), isinstance(base, Array) and base.fixed
        form: Form
        if issubclass(cls, dict):
            form = Table(name, cls, *[*forms, _ANY, _ANY][:2])
        else:
            form = Array(name, cls, forms if fixed else forms or [_ANY], fixed)
        if issubclass(cls, abc.Set) and forms and not all(member.hashable for member in members_of(forms[0])):
            raise TypeError(f"the items of {name} have no hash. Use a list, or a frozen dataclass")
        form.hashable = cls.__hash__ is not None
        return form

    def of_dataclass(self, key: object, name: str, cls: Any, forms: list[Form]) -> Form:
        if inspect.isabstract(cls):
            raise TypeError(f"{name} is abstract. Name its subclasses in a union")
        every = inspect.signature(cls.__init__).parameters
        parameters = {each.name: each for each in [*every.values()][1:] if "VAR_" not in each.kind.name}
        takes_any = cls.__init__ is not object.__init__ and any(p.kind is p.VAR_KEYWORD for p in every.values())
        self.known[key] = record = Record(name, cls, keeps_unknown=takes_any)
        record.hashable = cls.__hash__ is not None
        scopes = self.scopes(cls, forms, record)
        record.required = {each.name for each in parameters.values() if each.default is each.empty}
        sent = dataclasses.fields(cls)
        record.sent = {each.name for each in sent}
        record.assigned = [each.name for each in sent if each.name not in parameters and not (takes_any and each.init)]
        for member in [*(each.name for each in sent), *parameters]:
            if declared := getattr(cls, _FIELDS).get(member):
                # A class inherits the Field itself, so the first one that has it has declared it.
                owner = next(c for c in cls.__mro__[::-1] if declared in getattr(c, _FIELDS, {}).values())
                self.add(record, member, declared.type, scopes[owner], declared.default is None)
            else:
                hint, default = parameters[member].annotation, parameters[member].default
                self.add(record, member, Any if hint is inspect.Parameter.empty else hint, scopes[cls], default is None)
        return record

    def of_typed_dict(self, key: object, name: str, cls: Any, forms: list[Form]) -> Form:
        self.known[key] = record = Record(name, dict, keeps_unknown=True)
        record.hashable = False
        scopes = self.scopes(cls, forms, record)
        for member, hint in cls.__annotations__.items():
            scope = next(scope for base, scope in reversed(scopes.items()) if member in inspect.get_annotations(base))
            self.add(record, member, hint, scope)
            # __required_keys__ overlooks the qualifiers of an annotation that is a string.
            mark = get_origin(scope.evaluate(hint) if isinstance(hint, ForwardRef) else hint)
            if mark is typing.Required or (member in cls.__required_keys__ and mark is not typing.NotRequired):
                record.required.add(member)
        record.sent = record.required
        return record

    def of_named_tuple(self, key: object, name: str, cls: Any, forms: list[Form]) -> Form:
        self.known[key] = array = Array(name, lambda items: cls(*items), [], fixed=True)
        array.optional = len(cls._field_defaults)
        owner = next(base for base in cls.__mro__ if "_fields" in vars(base))
        scope, hints, outer = self.scopes(cls, forms, array)[owner], inspect.get_annotations(owner), self.place
        for member in cls._fields:
            self.place = f"{name}.{member}"
            array.items.append(self.form(hints.get(member, Any), scope))
        self.place = outer
        return array

    def add(self, record: Record, member: str, hint: Any, scope: _Scope, default_is_none: bool = False) -> None:
        outer, self.place = self.place, f"{record.name}.{member}"
        form = self.form(hint, scope)
        if default_is_none and not any(NoneType in each.kinds for each in members_of(form)):
            form = self.union([form, self.form(None, scope)])
        record.fields[member], self.place = form, outer

    def scopes(self, cls: Any, forms: list[Form], this: Form) -> dict[Any, _Scope]:
        """Returns the scope of a class, and then those of its bases."""
        scope = _Scope(cls, dict(zip(getattr(cls, "__parameters__", ()), forms, strict=False)), this)
        scopes = {cls: scope}
        for base in vars(cls).get("__orig_bases__", cls.__bases__):
            if isinstance(origin := get_origin(base) or base, type):
                has_fields = dataclasses.is_dataclass(origin) or _is_typed_dict(origin) or _is_named_tuple(origin)
                arguments = [self.form(each, scope) for each in get_args(base)] if has_fields else []
                scopes |= {c: s for c, s in self.scopes(origin, arguments, this).items() if c not in scopes}
        return scopes


def _scalar(name: str, cls: Any) -> Form:
    if cls in (NoneType, str):
        return Scalar("None" if cls is NoneType else name, [cls])
    if cls in (int, float, bool):  # an int is a valid float, and stays an int
        return Number(name, [float, int] if cls is float else [cls])
    if issubclass(cls, Decimal):
        return Exact(cls)
    if issubclass(cls, date | time):
        return Text(name, [str], cls.fromisoformat)
    if issubclass(cls, UUID | timedelta):
        return Text(name, [str], cls if issubclass(cls, UUID) else timedelta_of)
    if issubclass(cls, str | int | float):
        return Scalar(name, [str] if issubclass(cls, str) else [int] if issubclass(cls, int) else [float, int], cls)
    raise TypeError(f"{name} has no form in JSON. Change the annotation")


def _name(hint: Any) -> str:
    if isinstance(hint, str | ForwardRef):
        return hint if isinstance(hint, str) else hint.__forward_arg__
    return hint.__name__ if isinstance(hint, type) else str(hint).replace("typing.", "")


def _is_alias(hint: Any) -> bool:
    return type(hint).__name__ == "TypeAliasType"  # of Python 3.12, or of typing_extensions


def _is_qualifier(hint: Any) -> bool:
    return not isinstance(hint, type) and getattr(hint, "_name", "") in ("Final", "Required", "NotRequired", "ReadOnly")


def _is_named_tuple(cls: type) -> bool:
    return issubclass(cls, tuple) and hasattr(cls, "_fields")


def _is_typed_dict(cls: type) -> bool:
    return issubclass(cls, dict) and hasattr(cls, "__required_keys__")  # typing.is_typeddict misses typing_extensions'
