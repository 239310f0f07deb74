"""Lua libraries for ``FUNCTION LOAD``."""

from __future__ import annotations


def library(name: str, body: str = "return 1", function: str = "") -> str:
    """Return a library with one function, which by default has the library's name."""
    callback = f"function(keys, args) {body} end"
    return (
        f"#!lua name={name}\nredis.register_function('{function or name}', {callback})"
    )
