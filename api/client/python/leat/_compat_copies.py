"""The default copies of states, for programs that give update no clone function. They guess which parts are constants.

Release 1.7.0 has documented this guess, so it stays as it is. _compat_sharing.py deals with a wrong one.

An instance of a plain class compares by identity, whether it is a constant or a part of the state that decide changes.
What tells them apart is that the program needs a name for the constant, in order to compare something with it.
"""

from __future__ import annotations

import copy
import dis
import gc
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import lru_cache
from types import CodeType, FunctionType, ModuleType
from typing import Any

Objects = dict[int, Any]
"""by their id"""

ATOMIC = str, int, float, bytes, type(None), type, ModuleType, FunctionType
"""deepcopy does not look into these"""


def copy_of(value: Any, constants: Objects, copies: Objects) -> Any:
    """Copies a state deeply. The copy shares the parts that cannot be copied, such as a lock or a connection."""
    if id(value) in copies:
        return copies[id(value)]
    with suppress(Exception):
        return copy.deepcopy(value, dict(constants))
    if type(value) is tuple:
        return tuple(copy_of(member, constants, copies) for member in value)
    if copies and not (isinstance(value, dict | list) or is_dataclass(value)):
        return value
    with suppress(Exception):
        result = copies[id(value)] = copy.copy(value)
        if isinstance(result, list):
            result[:] = [copy_of(member, constants, copies) for member in result]
        elif isinstance(result, dict):
            result.update({name: copy_of(member, constants, copies) for name, member in result.items()})
        else:
            for name in [field.name for field in fields(result)] if is_dataclass(result) else list(vars(result)):
                object.__setattr__(result, name, copy_of(getattr(result, name), constants, copies))
        return result
    return value


def constants_in(state: Any, *callbacks: Callable[..., Any]) -> Objects:
    """Returns the constants in a state, for which the callbacks may test. As deepcopy's memo, it keeps them."""
    parts = parts_of(state)
    candidates = {key: part for key, part in parts.items() if may_be_constant(part)}
    if not candidates:
        return {}
    functions = [getattr(function, "func", function) for function in callbacks]  # that of a partial
    named = list(upper_case_values({*map(type, candidates.values())}, functions))
    others = [part for part in candidates.values() if type(part) is object]
    for function in functions:
        others += values_read_by(getattr(function, "__func__", function))  # that of a method
    for value in named:
        if type(value) in (dict, list, tuple, set, frozenset) and id(value) not in parts:
            others += gc.get_referents(value)
    # The state itself often is in a variable or in a table of states, without being a constant.
    keys = {*map(id, named)} | {*map(id, others)} - {id(state)}
    return {key: candidates[key] for key in keys & candidates.keys()}


def values_read_by(function: Any) -> Iterator[Any]:
    """Yields the values of the outer variables that a function reads and never assigns."""
    if not isinstance(function, FunctionType):
        return
    names = outer_names(function.__code__)
    yield from (function.__globals__.get(name) for name in names["LOAD_GLOBAL"] - names["STORE_GLOBAL"])
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        if name not in names["STORE_DEREF"]:
            with suppress(ValueError):  # it has no value yet
                yield cell.cell_contents


@lru_cache(maxsize=256)
def outer_names(code: CodeType) -> dict[str, set[str]]:
    """Returns the names in code and its nested functions, by operation.

    inspect.getclosurevars would take the attribute in state.wallet for a global variable of that name.
    """
    names: dict[str, set[str]] = {"LOAD_GLOBAL": set(), "STORE_GLOBAL": set(), "STORE_DEREF": set()}
    for instruction in dis.get_instructions(code):
        if instruction.opname in names:
            names[instruction.opname].add(instruction.argval)
        elif isinstance(instruction.argval, CodeType):
            names = {operation: found | names[operation] for operation, found in outer_names(instruction.argval).items()}
    return names


def parts_of(state: Any) -> Objects:
    parts: Objects = {}
    level = [state]
    while new := {id(part): part for part in level if not issubclass(type(part), ATOMIC) and id(part) not in parts}:
        parts |= new
        level = gc.get_referents(*new.values())
    return parts


def may_be_constant(value: Any) -> bool:
    """Returns whether a value compares by identity or cannot change, and leaves its copying to deepcopy."""
    kind: Any = type(value)
    if is_dataclass(value) and kind.__dataclass_params__.frozen:
        with suppress(Exception):  # it has a list, for example
            hash(value)
            return True
    return kind.__eq__ is object.__eq__ and not hasattr(kind, "__deepcopy__")


def upper_case_values(classes: set[type], functions: Iterable[Any]) -> Iterator[Any]:
    """Yields what has a name in upper case in the modules of these, and in the classes and modules that those name."""
    holders: Objects = {id(kind): kind for kind in classes}
    for module in {sys.modules.get(getattr(each, "__module__", "")) for each in (*classes, *functions)}:
        if module and module.__name__ not in sys.stdlib_module_names:
            values = module, *vars(module).values()
            holders |= {id(value): value for value in values if issubclass(type(value), type | ModuleType)}
    for holder in holders.values():
        if holder.__name__ not in sys.stdlib_module_names:
            yield from (value for name, value in vars(holder).copy().items() if name.isupper())
