"""
Finds the places where one module reaches into the objects of another.

The search goes by names, not by types.  So it misses a collaborator that is first put
into a local variable, unless a callback is hung on it.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Mapping

Modules = Mapping[str, ast.Module]
"""By their paths."""
_PRIVATE = re.compile("_[^_]")
_CALLBACK = re.compile("_?on_")


def shared_private_state(modules: Modules) -> Iterator[str]:
    """Say where a private attribute is used that a class in another module holds."""
    classes = [(path, one) for path, tree in modules.items() for one in _classes(tree)]
    holders: dict[str, list[tuple[str, set[str]]]] = {}
    for path, one in classes:
        holders.setdefault(one.name, []).append((path, _assigned(one) | _fields(one)))
    held = {name for found in holders.values() for _, names in found for name in names}
    for path, one in classes:
        bases = [ast.unparse(base).partition("[")[0] for base in one.bases]
        inherited = {
            name
            for base in bases
            for base_path, names in holders.get(base, ())
            if base_path != path
            for name in names
        }
        for use in _attributes(one):
            if _is_own(use) and _PRIVATE.match(use.attr) and use.attr in inherited:
                yield f"{path}:{use.lineno}: {use.attr}"
    for path, tree in modules.items():
        foreign = held - _defined(tree)
        for use in _attributes(tree):
            if not _is_own(use) and _PRIVATE.match(use.attr) and use.attr in foreign:
                yield f"{path}:{use.lineno}: {use.attr}"


def set_from_outside(modules: Modules) -> Iterator[str]:
    """
    Say where a part sets an attribute of a collaborator from another module, or hangs
    a callback on any object.  To fill in a declared field of a record is no fault.
    """
    classes = [one for tree in modules.values() for one in _classes(tree)]
    fields = {name for one in classes for name in _fields(one)}
    state = {name for one in classes for name in _assigned(one)} - fields
    for path, tree in modules.items():
        foreign = state - _defined(tree)
        for use in _attributes(tree):
            is_set = isinstance(use.ctx, ast.Store)
            if use.attr == "append" and isinstance(use.value, ast.Attribute):
                is_fault = _is_foreign_callback(use.value)
            else:
                of_collaborator = re.match(r"self\.\w+\.", ast.unparse(use))
                is_fault = is_set and (
                    _is_foreign_callback(use)
                    or (use.attr in foreign and of_collaborator is not None)
                )
            if is_fault:
                yield f"{path}:{use.lineno}: {ast.unparse(use)}"


def _is_foreign_callback(use: ast.Attribute) -> bool:
    return not _is_own(use) and _CALLBACK.match(use.attr) is not None


def _classes(tree: ast.Module) -> list[ast.ClassDef]:
    return [node for node in tree.body if isinstance(node, ast.ClassDef)]


def _attributes(tree: ast.AST) -> list[ast.Attribute]:
    return [node for node in ast.walk(tree) if isinstance(node, ast.Attribute)]


def _is_own(use: ast.Attribute) -> bool:
    return isinstance(use.value, ast.Name) and use.value.id == "self"


def _assigned(one: ast.ClassDef) -> set[str]:
    uses = filter(_is_own, _attributes(one))
    return {use.attr for use in uses if isinstance(use.ctx, ast.Store)}


def _fields(one: ast.ClassDef) -> set[str]:
    declared = [node for node in one.body if isinstance(node, ast.AnnAssign)]
    return {ast.unparse(node.target) for node in declared}


def _defined(tree: ast.Module) -> set[str]:
    """Return the names of the attributes and methods of a module's classes."""
    names: set[str] = set()
    for one in _classes(tree):
        names |= _assigned(one) | _fields(one)
        names |= {getattr(node, "name", "") for node in one.body}
    return names
