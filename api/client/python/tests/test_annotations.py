"""A dataclass or another annotation as the decoder. These tests need no broker."""

from __future__ import annotations

import json
import sys
import typing
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import InitVar, dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum
from typing import Annotated, Any, ClassVar, Final, Generic, Literal, NamedTuple, NewType, NotRequired, Self, TypedDict
from uuid import UUID

import pytest

import leat
from leat._decoders import converter
from leat.testing import message

T = typing.TypeVar("T")
OrderId = NewType("OrderId", UUID)
Nested = Decimal | list["Nested"]
ID, DAY, PRICE = UUID(int=7), date(2030, 1, 2), Decimal("19.90")
Level = IntEnum("Level", "LOW HIGH")
Color = StrEnum("Color", "RED")
Right = Flag("Right", "READ WRITE")
Rate = Enum("Rate", {"FULL": Decimal("0.19"), "RANGE": (1, 2), "NONE": None})


class Status(Enum):
    PAID = "paid"


class Email(str):
    pass


class Prices(list[Decimal]):
    pass


class Span(NamedTuple):
    start: date
    days: int = 1


class Row(TypedDict):
    price: Decimal
    due: NotRequired[date]


@dataclass(frozen=True, slots=True)
class Item:
    price: Decimal
    status: Status = Status.PAID


@dataclass
class Tree(Generic[T]):
    value: T
    children: list[Tree[T]] = field(default_factory=list)


@dataclass
class Calendar(Tree[date]):
    class Kind(Enum):
        WORK = 1

    kind: Kind = Kind.WORK
    previous: Self | None = None
    registry: ClassVar[Callable[[], None]]


@dataclass
class Paid:
    amount: Decimal
    type: Literal["paid"] = "paid"


@dataclass
class Refunded:
    amount: Decimal
    type: Literal["refunded"] = "refunded"


@dataclass
class Discounted:
    price: Decimal
    status: Status
    until: date


def holder(annotation: Any) -> Any:
    cls = make_dataclass("Holder", [("value", annotation)])
    cls.__module__ = __name__
    return cls


def decoded(text: str, decode: Any) -> Any:
    return message(text.encode(), content_type="application/json", decode=decode).payload


@pytest.mark.parametrize(
    ("annotation", "values"),
    [
        (Decimal, [PRICE, Decimal("1E+30"), Decimal("-0.1234567890123456789012345678901234567890")]),
        (datetime, [datetime(2030, 1, 2, 3, 4, 5, 6, UTC), datetime(2030, 1, 2)]),
        (time, [time(3, 4)]),
        (timedelta, [timedelta(), timedelta(seconds=100), timedelta(microseconds=-1), timedelta.max, timedelta.min]),
        (float, [1.5, 1.0, 1]),
        (Level | Color | None, [Level.HIGH, Color.RED, None]),
        (Right, [Right.READ | Right.WRITE, Right(0)]),
        (Rate, list(Rate)),
        (Email, [Email("ann@example.com")]),
        (Annotated[OrderId, ["unhashable"]], [ID]),
        (Final[date], [DAY]),
        (Literal[Status.PAID, 1, True], [Status.PAID, 1, True]),
        (Sequence["Item"], [[Item(PRICE)]]),
        (tuple[date, Decimal], [(DAY, PRICE)]),
        (tuple[date, ...], [(), (DAY, DAY)]),
        (tuple, [(1, "a")]),
        (Prices, [Prices([PRICE])]),
        (Span, [Span(DAY, 2)]),
        (Row, [{"price": PRICE}, {"price": PRICE, "due": DAY}]),
        (Mapping[UUID, dict[Level, dict[Status, Decimal]]], [{ID: {Level.LOW: {Status.PAID: PRICE}}}]),
        (dict[int | None, dict[bool, dict[float, Any]]], [{1: {True: {0.5: [0.1]}}, None: {}}]),
        (Counter[date], [Counter([DAY])]),
        (OrderedDict[Decimal, int], [OrderedDict({PRICE: 1})]),
        (dict, [{"1": 1}]),
        (Decimal | float | list[date] | Item | None, [PRICE, 0.5, 1, [DAY], Item(PRICE), None]),
        (int | float | str | Literal["auto"], [1, 1.0, "1", "auto"]),
        (list[int] | list[str], [[1], ["1"]]),
        (date | Literal["never"], [DAY, "never"]),
        (Paid | Refunded | Item | Discounted, [Refunded(PRICE), Item(PRICE), Discounted(PRICE, Status.PAID, DAY)]),
        (Nested, [[PRICE, [[PRICE]]]]),
        (Tree[Item], [Tree(Item(PRICE), [Tree(Item(PRICE))])]),
        (Tree, [Tree("text")]),
        (Calendar, [Calendar(DAY, [Tree(DAY)], previous=Calendar(DAY))]),
    ],
)
def test_decoding_undoes_the_encoding(annotation: Any, values: list[Any]) -> None:
    cls = holder(annotation)
    for value in values:
        assert repr(message(cls(value), decode=cls).payload) == repr(cls(value))  # repr also shows the classes


def test_an_annotation_is_a_decoder() -> None:
    cases: Any = (list[Item], [Item(PRICE)]), (Paid | Refunded, Refunded(PRICE)), (date, DAY), (OrderId, ID)
    for annotation, value in cases:
        assert message(value, decode=annotation).payload == value
        assert converter(annotation) is converter(annotation)
    assert message(DAY, decode=Annotated[date, ["unhashable"]]).payload == DAY  # type: ignore[arg-type]
    assert message("5", decode=int).payload == 5


@pytest.mark.skipif(sys.version_info < (3, 12), reason="needs the type statement")
def test_type_parameters_and_aliases() -> None:
    names = {"Decimal": Decimal, "dataclass": dataclass, "__name__": __name__}
    exec("type Deep[V] = V | list[Deep[V]]\n@dataclass\nclass Box[V]:\n    value: list[V]", names)
    box: Any = names["Box"]
    deep: Any = names["Deep"]
    assert message(box([[PRICE], PRICE]), decode=box[deep[Decimal]]).payload == box([[PRICE], PRICE])


def test_what_other_languages_send() -> None:
    exact = "0.1234567890123456789012345678901234567890"
    got = decoded(f"[19.90, 19.9, {exact}, 1e400, 3, 19.90]", tuple[Decimal, Decimal, Decimal, Decimal, Decimal, Any])
    assert repr(got) == repr((PRICE, Decimal("19.9"), Decimal(exact), Decimal("1e400"), Decimal(3), 19.9))
    assert str(decoded("19.90", Decimal)) == str(decoded("19.90", Decimal | int | None)) == "19.90"
    assert decoded('"2030-01-02T00:00:00.123456789Z"', datetime) == datetime(2030, 1, 2, 0, 0, 0, 123456, UTC)
    assert decoded('["1h30m", "P1DT1S"]', list[timedelta]) == [timedelta(minutes=90), timedelta(1, 1)]
    assert repr(decoded('[["2030-01-02"], [1.0]]', tuple[set[date], frozenset[int]])) == repr(({DAY}, frozenset([1])))
    assert decoded('{"type": "refunded", "amount": 1, "newer": 1}', Paid | Refunded) == Refunded(Decimal(1))


def test_null_is_an_empty_collection_unless_it_is_declared() -> None:
    cases: Any = (list[Item], []), (dict[str, int], {}), (tuple[date, ...] | str, ()), (list[Item] | None, None)
    for annotation, value in cases:
        assert decoded('{"value": null}', holder(annotation)).value == value


def test_a_field_keeps_a_harmless_value_of_another_type() -> None:
    cases: Any = (int, 1.5), (int | None, 1.5), (float, True), (bool, 1), (str, None), (Decimal, None), (Item, None)
    for annotation, value in cases:
        cls = holder(annotation)
        assert repr(message(cls(value), decode=cls).payload) == repr(cls(value))


def test_defaults_and_fields_outside_of_init() -> None:
    @dataclass(frozen=True)
    class Invoice:
        total: Decimal
        scale: InitVar[Decimal] = Decimal(1)
        due: date = None  # type: ignore[assignment]
        issued: date = field(init=False, default=date.min)

        def __post_init__(self, scale: Decimal) -> None:
            object.__setattr__(self, "total", self.total * scale)

    sent = Invoice(PRICE)
    assert message({"total": "9.95", "scale": "2", "newer": 1}, decode=Invoice).payload == sent
    object.__setattr__(sent, "issued", DAY)
    assert message(sent, decode=Invoice).payload == sent


@pytest.mark.parametrize(
    ("annotation", "value", "error"),
    [
        (list[Item], [{"price": "1"}, {"price": "much"}], "value[1].price: the string is not a valid Decimal"),
        (Item | None, {}, "value.price: missing"),
        (Item, {"price": True}, "value.price: expected Decimal, got a boolean"),
        (Item, {"price": 1, "status": "lost"}, "value.status: not a value of Status"),
        (Item, [], "value: expected Item, got an array"),
        (int, "1", "value: expected int, got a string"),
        (Level, True, "value: expected Level, got a boolean"),
        (str, 1.5, "value: expected str, got a number with a fraction"),
        (list[str], [None], "value[0]: expected str, got null"),
        (UUID, "1", "value: the string is not a valid UUID"),
        (tuple[int, int], [1], "value: expected 2 items, got 1"),
        (dict[int, int], {"one": 1}, "value['one']: the key is not a valid int"),
        (Row, {}, "value.price: missing"),
        (Paid | Refunded, {"type": "lost", "amount": 1}, "value: by its type, the object is none of Paid | Refunded"),
        (Paid | Refunded, {"amount": 1}, "value: by its type, the object is more than one of Paid | Refunded"),
        (Item | Discounted, {"price": 1, "status": "paid", "until": 1}, "value.until: expected date, got a number"),
    ],
)
def test_a_misfit_names_its_field(annotation: Any, value: Any, error: str) -> None:
    with pytest.raises(leat.PayloadError) as raised:
        decoded(json.dumps({"value": value}), holder(annotation))
    assert str(raised.value) == "decode payload: " + error


def test_a_nested_class_may_refuse_or_nack() -> None:
    @dataclass
    class Checked:
        known: bool

        def __post_init__(self) -> None:
            raise ValueError("too late") if self.known else leat.Nack()

    with pytest.raises(leat.PayloadError, match=r"value\[0\]: too late"):
        message({"value": [{"known": True}]}, decode=holder(list[Checked]))
    with pytest.raises(leat.Nack):
        message({"value": [{"known": False}]}, decode=holder(list[Checked]))


@pytest.mark.parametrize(
    ("annotation", "error"),
    [
        (str | Decimal, "str and Decimal look the same"),
        (list[Status | str], "Status and str look the same"),
        (date | datetime, "look the same"),
        (Level | int, "look the same"),
        (list[int] | tuple[int, ...], "look the same"),
        (Item | dict[str, Any], "look the same"),
        (holder(int) | holder(Decimal), "look the same"),
        (dict[int, int] | dict[str, int], "look the same"),
        (Literal["paid", Status.PAID], "look the same"),
        (dict[int | str, int], "Use one scalar type"),
        (dict[tuple[int, int], int], "Use one scalar type"),
        (set[Paid], "no hash"),
        (defaultdict[str, int], "Use a dict"),
        (bytes, "bytes has no form in JSON"),
        (Callable[[], None], "no form in JSON"),
        ("Unknown", "'Unknown' is not defined. Define or import it"),
    ],
)
def test_what_cannot_be_filled_is_refused(annotation: Any, error: str) -> None:
    with pytest.raises(TypeError, match=f"^decode cannot fill Holder.value: .*{error}.*, or pass a function"):
        message({}, decode=holder(annotation))
