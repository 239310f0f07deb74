"""
Histories as text: ``partition members=n2; put node=n2 key=1; heal``.

Each argument has the name of the operation's parameter.  ``n2`` is the node with the
index 2.  A client, key, draw or shop that is left out is 0.
"""

from __future__ import annotations

import re
from ast import literal_eval

from .fault_kinds import Op
from .testbed import OPERATIONS

_NODES = frozenset({"alone", "at", "dead", "node", "one", "other", "target", "writer"})
_USUALLY_ZERO = frozenset({"client", "draw", "key", "shop"})
_ARGUMENT = re.compile(r"\s+(\w+)=('[^']*'|\S*)")


def spell(*history: Op) -> str:
    """Return the text of operations, which ``parse`` reads."""
    return "; ".join(map(_spell_op, history))


def parse(text: str) -> tuple[Op, ...]:
    """
    Return the operations of a text.

    :raises ValueError: if an operation is unknown, or its arguments do not fit.
    """
    return tuple(_parse_op(step.strip()) for step in text.split(";") if step.strip())


def _parameters(name: str) -> tuple[str, ...]:
    code = OPERATIONS[name].__code__
    return code.co_varnames[1 : code.co_argcount]


def _spell_op(op: Op) -> str:
    words = [str(op[0])]
    for name, value in zip(_parameters(words[0]), op[1:], strict=False):
        if name == "members" and isinstance(value, int):
            bits = (bit for bit in range(value.bit_length()) if value >> bit & 1)
            words.append("members=" + ",".join(f"n{bit}" for bit in bits))
        elif value != 0 or name not in _USUALLY_ZERO:
            words.append(f"{name}={'n' * (name in _NODES)}{value!r}")
    return " ".join(words)


def _parse_op(step: str) -> Op:
    name, given = _ARGUMENT.sub("", step), dict(_ARGUMENT.findall(step))
    if name not in OPERATIONS:
        raise ValueError(f"{step!r}: expected an operation, then name=value pairs")
    names = _parameters(name)
    required = names[: len(names) - len(OPERATIONS[name].__defaults__ or ())]
    given = dict.fromkeys(_USUALLY_ZERO.intersection(required), "0") | given
    expected = names[: max(len(given), len(required))]
    if given.keys() != set(expected):
        raise ValueError(f"{step!r}: expected the arguments ({', '.join(names)})")
    return name, *(_value(one, given[one]) for one in expected)


def _value(name: str, text: str) -> object:
    if name == "members":
        return sum(1 << int(one.removeprefix("n")) for one in text.split(",") if one)
    return literal_eval(text.removeprefix("n"))
