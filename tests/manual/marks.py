"""
The comments with which a page marks what comes from the code.

A page is its own template, so its wording stands once, and a forge hides the marks:

* ``16 MiB<!-- = core.values.VALUE_BYTES_MAX -->`` shows a constant in the page's unit.
  The mark has a Python expression, whose dotted names begin below ``twisted_kvs``.
  ``settings`` are the default settings.
* The text between ``<!-- python: Client backup.load -->`` and ``<!-- end -->`` is the
  reference of these classes and functions.  Names begin below ``twisted_kvs.client``.
* ``<!-- aliases: arguments.Text -->`` begins such a block for type aliases, which only
  explain the signatures.
"""

from __future__ import annotations

import re
from fractions import Fraction
from pkgutil import resolve_name

from tests.support.sources import PROJECT
from twisted_kvs.core.settings import Settings

from .python_reference import PACKAGE, describe, describe_aliases

LIMITS = PROJECT / "docs/reference/limits.md"
PYTHON_API = PROJECT / "docs/reference/python-api.md"
GENERATED = LIMITS, PYTHON_API
NUMBER = re.compile(r"\d[\d,.]*( [A-Za-z]+|)(<!-- = (.+?) -->)")
UNITS = {" KiB": Fraction(2**10), " MiB": Fraction(2**20), " ms": Fraction(1, 1000)}
"""Any other word after a number leaves it as it is."""
DOTTED = re.compile(r"\b(?!settings\.)(?<!\.)[a-z_]+(?:\.\w+)+")
REFERENCE = re.compile(
    r"^<!-- (python|aliases): (.+?) -->\n.*?^<!-- end -->$", re.M | re.S
)


def regenerate(page: str) -> str:
    """
    Return the text of a page with what the code has now.

    :raises ValueError: if the mark of a number follows no number.
    """
    page, count = NUMBER.subn(_number, page)
    if count != page.count("<!-- = "):
        raise ValueError("a mark <!-- = ... --> must follow a number or its unit")
    return REFERENCE.sub(_reference, page)


def documented_names() -> list[str]:
    """Return the full names of the classes and functions in the Python reference."""
    blocks = REFERENCE.findall(PYTHON_API.read_text("utf-8"))
    listed = " ".join(names for kind, names in blocks if kind == "python")
    return [f"{PACKAGE}.{name}" for name in listed.split()]


def _number(found: re.Match[str]) -> str:
    unit, mark, expression = found.groups()
    source = DOTTED.sub(r"resolve_name('twisted_kvs.\g<0>')", expression)
    known = {"resolve_name": resolve_name, "settings": Settings()}
    value = Fraction(str(eval(source, known)))
    # Round down to a tenth, so that the page never promises too much.
    whole, tenths = divmod(value * 10 // UNITS.get(unit, Fraction(1)), 10)
    return f"{whole:,}{f'.{tenths}' if tenths else ''}{unit}{mark}"


def _reference(found: re.Match[str]) -> str:
    kind, names = found.groups()
    write = describe if kind == "python" else describe_aliases
    return f"<!-- {kind}: {names} -->\n\n{write(names.split())}\n\n<!-- end -->"
