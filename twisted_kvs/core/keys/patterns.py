"""
The settings that choose keys, such as ``KVS_LOCAL_KEYS``.

Each pattern is a Redis glob, which applies to all databases, or ``DATABASE/GLOB``.

Rules: R48, ordered keys and ids; R53, majority keys.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from twisted_kvs.core.errors import BadConfiguration

from .databases import DATABASES, FIRST_PLAIN, database_and_name
from .globs import PATTERN_BYTES_MAX, expression, fixed_bytes, needle

VARIABLES = (
    "KVS_ID_KEYS",
    "KVS_ORDERED_KEYS",
    "KVS_MAJORITY_KEYS",
    "KVS_LOCAL_KEYS",
    "KVS_EXEMPT_KEYS",
)
PATTERNS_MAX = 100
_WORD = r"(?:\\.|[^,\s])+"
_LISTED = re.compile(rf"{_WORD}(?:\s+{_WORD})*", re.DOTALL)
_DATABASE = re.compile(r"(?:([0-9]+)/)?(.*)", re.DOTALL)
_ESCAPED, _CLASS = re.compile(r"\\."), re.compile(r"\[[^]]*\]")

_OTHER_NOTATIONS = {
    r"^\[_*\]$|^\([^)]*$|^[^(*]*\)$|^\(.*\)$": "a list; leave out the brackets",
    r"[`\xab\xbb\u2018-\u201f\u2039\u203a]": "a text in quotes; leave them out",
    r"[\u3001\uff0c\uff1b]": "several patterns; put ASCII commas between them",
    r"\{[^}*]*$|^[^{*]*\}|^[^{*][^{]*\}$|\|": "alternatives; write each as a pattern",
    r"^\^|(^|[:/(])\.\*|[.\]]\+|^/.*\.\*/$": "a regular expression; use * for any text",
    r"(?i)^db[0-9]+/|^db[0-9]+$|^/[0-9]+/": "a database; write that as in 3/*",
    r"^KVS_\w+=": "a setting with its name; leave that out",
}
"""Valid patterns that were probably meant otherwise, with what they look like."""


def parse_patterns(text: str) -> tuple[str, ...]:
    """
    Return the patterns of a list with commas.

    :raises BadConfiguration: if a pattern is malformed.
    """
    patterns = tuple(dict.fromkeys(_LISTED.findall(text)))
    if len(patterns) > PATTERNS_MAX:
        raise BadConfiguration(
            f"got {len(patterns)} patterns, expected at most {PATTERNS_MAX}"
        )
    for pattern in patterns:
        if expected := _fault(pattern):
            raise BadConfiguration(f"got {pattern[:60]!r}, expected {expected}")
    return patterns


def _fault(pattern: str) -> str | None:
    """Return what was expected in place of a malformed pattern."""
    if not pattern.isprintable() or len(pattern.encode()) > PATTERN_BYTES_MAX:
        return f"printable text of at most {PATTERN_BYTES_MAX} bytes"
    database, glob = _split(pattern)
    bare = _CLASS.sub("_", _ESCAPED.sub("_", glob))
    if database is not None and database >= DATABASES:
        return f"a database from 0 to {DATABASES - 1}, or a \\ before the number"
    faults = {
        "a pattern after the database, as in 3/*": not glob,
        "a pattern; a whole database is written as 3/*": pattern.isdigit(),
        "a ] for each [, and a \\ before a comma in it": "[" in bare,
        "a character after the last \\": "\\" in bare,
        "no comment; it needs a line of its own": " #" in bare,
        "no shell variable; put a \\ before a $ in a key": "$" in bare,
        "commas between patterns; put a \\ before a space, ; or quote in a key": any(
            one in bare for one in " ;'\""
        ),
    }
    return next((expected for expected, applies in faults.items() if applies), None)


def doubts(patterns: Sequence[str]) -> Iterator[str]:
    """Yield a warning for each valid pattern that seems to be in another notation."""
    for pattern in patterns:
        # Keep a regex class recognizable: a glob would read it as an escaped letter.
        glob = re.sub(r"\\[dwsS][+*]", ".+", _split(pattern)[1])
        bare = _CLASS.sub("[_]", _ESCAPED.sub("_", glob))
        for notation, meaning in _OTHER_NOTATIONS.items():
            if re.search(notation, bare):
                yield (
                    f"{pattern[:60]!r} is read as a pattern of KEYS, but looks like "
                    f"{meaning}, or put a \\ before a sign that is part of the keys"
                )
                break


def _split(pattern: str) -> tuple[int | None, str]:
    match = _DATABASE.fullmatch(pattern)
    assert match is not None
    return (int(match[1]) if match[1] else None), match[2]


def quote(name: str) -> str:
    """Return the pattern that matches only this name."""
    return re.sub(r"""[*?[\\, ;$'"^|]|^[0-9]""", r"\\\g<0>", name)


class MatchingKeys:
    """The stored keys that match any of some patterns."""

    def __init__(self, patterns: Sequence[str]) -> None:
        parts = [(at, expression(glob.encode())) for at, glob in map(_split, patterns)]
        self._matchers = []
        for number in range(DATABASES if parts else 0):
            choices = [one for at, one in parts if at in (None, number)] or [b"(?!)"]
            self._matchers.append(re.compile(b"|".join(choices), re.DOTALL).fullmatch)

    def __contains__(self, key: object) -> bool:
        assert isinstance(key, str)
        if not self._matchers:
            return False
        database, name = database_and_name(key)
        return self._matchers[database](name) is not None


def sieve(patterns: Sequence[str]) -> Callable[[str], object] | None:
    """
    Return a quick test that each stored key of the patterns passes, and few others.

    Return None if there is no pattern.
    """
    choices = [
        re.escape(_beginning(one)) or f".*{re.escape(needle(_split(one)[1].encode()))}"
        for one in patterns
    ]
    if not choices:
        return None
    choice = "|".join(dict.fromkeys(choices))
    return re.compile(rf"[\0-\x1f]?(?:{choice})", re.DOTALL).match


def initials(patterns: Sequence[str]) -> frozenset[str] | None:
    """Return the first characters that stored keys of the patterns have; None: any."""
    found = {_beginning(one)[:1] for one in patterns}
    if "" in found:
        return None
    return frozenset([*found, *map(chr, range(ord(FIRST_PLAIN)))] if found else ())


def fixed_beginnings(patterns: Sequence[str], database: int) -> list[bytes]:
    """Return a prefix of the names that each pattern matches in a database."""
    parts = map(_split, patterns)
    return [fixed_bytes(glob.encode()) for at, glob in parts if at in (None, database)]


def _beginning(pattern: str) -> str:
    # Stop at any byte but printable ASCII, which looks different in an encoded key.
    return re.split(rb"[^ -~]", fixed_bytes(_split(pattern)[1].encode()))[0].decode()


class PatternSettings(NamedTuple):
    """The values of the settings, in the order of ``VARIABLES``."""

    id_keys: Sequence[str] = ()
    ordered_keys: Sequence[str] = ()
    majority_keys: Sequence[str] = ()
    local_keys: Sequence[str] = ()
    exempt_keys: Sequence[str] = ()

    def __or__(self, other: PatternSettings) -> PatternSettings:
        """Return the patterns of both, each once."""
        pairs = zip(self, other, strict=True)
        return PatternSettings._make(tuple(dict.fromkeys([*a, *b])) for a, b in pairs)

    def lines(self) -> list[str]:
        """Return the lines that set the patterns, for a shell or a file of settings."""
        return [
            f"{name}={shlex.quote(','.join(patterns))}"
            for name, patterns in zip(VARIABLES, self, strict=True)
            if patterns
        ]
