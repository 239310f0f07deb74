"""
Turns the signatures and docstrings of the client library into Markdown.

The asynchronous clients get their methods at import time, so this module inspects the
objects.  Only the docstrings of fields come from the source, since Python drops them.
"""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from pkgutil import resolve_name
from typing import Any

from twisted_kvs.client import Client

PACKAGE = "twisted_kvs.client"
LINE_MAX = 88
FIELD = re.compile(r":(param|raises) (\w+): ")
MODULE = re.compile(r"\b(?:[a-z_]+\.)+(?=[A-Z])")
"""What stands before the name of a type, as in ``writes.Batch``."""


def describe(names: Sequence[str]) -> str:
    """Return a section for each class or function, or one table if all are errors."""
    things = {name: resolve_name(f"{PACKAGE}.{name}") for name in names}
    if all(
        isinstance(one, type) and issubclass(one, Exception) for one in things.values()
    ):
        return "\n\n".join(_errors([*things.values()]))
    parts: list[str] = []
    for name, thing in things.items():
        parts.append(f"### `{name}`")
        parts += _class(thing) if isinstance(thing, type) else _function(thing)
    return "\n\n".join(filter(None, parts))


def describe_aliases(names: Sequence[str]) -> str:
    """Return a list of type aliases, each with its definition and its docstring."""
    items = []
    for name in names:
        module, _, alias = f"{PACKAGE}.{name}".rpartition(".")
        body = ast.parse(inspect.getsource(resolve_name(module))).body
        assignment, docstring = _assignments(body)[alias]
        assert assignment.value is not None
        definition = ast.unparse(assignment.value).strip("'")
        items.append(_item(f"{alias} = {definition}", docstring))
    return "\n".join(items)


def _class(kind: type) -> Iterator[str]:
    yield _text(kind.__doc__)
    methods = _methods(kind)
    # Programs create only clients, and get all other objects from them.
    if kind is Client or (
        kind.__name__.endswith("Client") and "__init__" in vars(kind)
    ):
        yield from _function(inspect.getattr_static(kind, "__init__"), kind.__name__)
    if kind is not Client and methods.keys() == _methods(Client).keys():
        yield _differences(methods)
        return
    if attributes := "\n".join(_attributes(kind)):
        yield f"Attributes:\n\n{attributes}"
    for name, method in methods.items():
        yield f"#### `{kind.__name__}.{name}`"
        yield from _function(method)


def _differences(methods: dict[str, Any]) -> str:
    """Describe the methods of an asynchronous client by those of ``Client``."""
    immediate = []
    for name, blocking in _methods(Client).items():
        assert _parameters(methods[name]) == _parameters(blocking), name
        result = _result(methods[name])
        if not inspect.iscoroutinefunction(methods[name]) and "Deferred" not in result:
            is_same = result == _result(blocking)
            immediate.append(f"`{name}`" + ("" if is_same else f" (`{result}`)"))
    return (
        "See [`Client`](#client) for all parameters, attributes and methods. "
        f"These methods return their result at once: {', '.join(immediate)}."
    )


def _errors(kinds: Sequence[Any]) -> Iterator[str]:
    rows = ["| error | is a | `code` | `status` | meaning |", "| --- " * 5 + "|"]
    attributes = []
    for kind in kinds:
        bases = ", ".join(f"`{base.__name__}`" for base in kind.__bases__)
        cells = f"`{kind.__name__}`", bases, f"`{kind.code}`", kind.status
        rows.append(f"| {' | '.join(map(str, cells))} | {_line(kind.__doc__)} |")
        if "__init__" in vars(kind):
            attributes += [
                _item(f"{kind.__name__}.{name}", text)
                for _, name, text in _split(kind.__init__.__doc__)[1]
            ]
    yield "\n".join(rows)
    yield "Attributes:"
    yield "\n".join(attributes)


def _function(function: Any, name: str = "") -> Iterator[str]:
    """:param name: the class, if the function is a constructor."""
    start = "async " * inspect.iscoroutinefunction(function)
    start += name or function.__name__
    end = "" if name else f" -> {_result(function)}"
    parameters = _parameters(function)
    signature = f"{start}({', '.join(parameters)}){end}"
    if len(signature) > LINE_MAX:
        lines = "".join(f"    {one},\n" for one in parameters)
        signature = f"{start}(\n{lines}){end}"
    yield f"```python\n{signature}\n```"
    text, fields = _split(function.__doc__)
    yield _text(text)
    yield "\n".join(
        _item(subject, text)
        if kind == "param"
        else f"- Raises `{subject}` {_line(text)}"
        for kind, subject, text in fields
    )


def _parameters(function: Any) -> list[str]:
    shown: list[str] = []
    for one in inspect.signature(function).parameters.values():
        if one.name == "self":
            continue
        if one.kind is one.KEYWORD_ONLY and not any(s[0] == "*" for s in shown):
            shown.append("*")
        star = "*" if one.kind is one.VAR_POSITIONAL else ""
        default = "" if one.default is one.empty else f" = {_default(one.default)}"
        shown.append(f"{star}{one.name}: {MODULE.sub('', one.annotation)}{default}")
    return shown


def _default(value: Any) -> str:
    if callable(value):  # ``warnings.warn`` is defined in ``_warnings``.
        return f"{value.__module__.lstrip('_')}.{value.__name__}"
    return repr(value).replace("'", '"')


def _result(function: Any) -> str:
    return MODULE.sub("", str(inspect.signature(function).return_annotation))


def _own_classes(kind: type) -> list[type]:
    """Return a class and those of its bases that belong to the client library."""
    return [base for base in kind.__mro__ if base.__module__.startswith(PACKAGE)]


def _members(kind: type) -> dict[str, Any]:
    """Return the public members in the order of the source, the inherited ones last."""
    names = [name for base in _own_classes(kind) for name in vars(base)]
    return {name: getattr(kind, name) for name in names if not name.startswith("_")}


def _methods(kind: type) -> dict[str, Any]:
    members = _members(kind).items()
    return {name: one for name, one in members if inspect.isfunction(one)}


def _attributes(kind: type) -> Iterator[str]:
    """Yield an item for each field, attribute of instances, and property."""
    for base in _own_classes(kind):
        [definition] = ast.parse(inspect.getsource(base)).body
        assert isinstance(definition, ast.ClassDef)
        for name, (assignment, text) in _assignments(definition.body).items():
            if not name.startswith("_"):
                yield _item(ast.unparse(assignment).replace("'", '"'), text)
        for method in definition.body:
            if isinstance(method, ast.FunctionDef) and method.name == "__init__":
                for name, (assignment, text) in _assignments(method.body).items():
                    if re.match(r"self\.[a-z]", name):
                        declared = ast.unparse(assignment).partition(" = ")[0]
                        yield _item(declared.removeprefix("self."), text)
    for name, member in _members(kind).items():
        if isinstance(member, property):
            yield _item(f"{name}: {_result(member.fget)}", member.__doc__)


def _assignments(
    body: list[ast.stmt],
) -> dict[str, tuple[ast.Assign | ast.AnnAssign, str]]:
    """Return the assignments among some statements by target, with their docstrings."""
    found: dict[str, tuple[ast.Assign | ast.AnnAssign, str]] = {}
    for statement, following in zip_longest(body, body[1:]):
        match following:
            case ast.Expr(ast.Constant(str(text))):
                pass
            case _:
                text = ""
        match statement:
            case ast.Assign([target]) | ast.AnnAssign(target):
                found[ast.unparse(target)] = statement, text
    return found


def _split(docstring: str) -> tuple[str, list[tuple[str, str, str]]]:
    """Return the text of a docstring, and the kind, subject and text of each field."""
    text, *rest = FIELD.split(docstring)
    return text, [*zip(rest[::3], rest[1::3], rest[2::3], strict=True)]


def _item(code: str, text: str | None) -> str:
    return f"- `{code}`: {_line(text)}" if text else f"- `{code}`"


def _text(docstring: str | None) -> str:
    return "\n\n".join(map(_line, re.split(r"\n\s*\n", (docstring or "").strip())))


def _line(text: str | None) -> str:
    return " ".join((text or "").split()).replace("``", "`")
