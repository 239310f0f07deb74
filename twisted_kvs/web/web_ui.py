"""
The page that shows a cluster in a browser: ``GET /ui``.

It is put together from the files in ``ui/``, and loads nothing from anywhere else.  Its
Content-Security-Policy allows its own script and style only, by their hashes.
"""

from __future__ import annotations

import re
from base64 import b64encode
from functools import lru_cache
from hashlib import sha256
from html import escape
from importlib.resources import files
from typing import NamedTuple

from twisted_kvs.core.release import RELEASE

CONTENT_TYPE = "text/html; charset=utf-8"
SCRIPTS = (
    "requests",
    "drawing",
    "names",
    "values",
    "nodes",
    "groups",
    "sites",
    "links",
    "opened_link",
    "demo",
    "shops",
    "queue",
    "activity",
    "keys",
    "search",
    "entry",
    "editor",
    "members",
    "member_editor",
    "key_actions",
    "changes",
    "console",
    "redis_reports",
    "conflicts",
    "samples",
    "main",
)
"""The JavaScript files of the web UI, concatenated in this order into one scope."""


class WebUi(NamedTuple):
    """The page as bytes, and the headers that must come with it."""

    body: bytes
    headers: tuple[tuple[str, str], ...]


@lru_cache(maxsize=2)
def build_web_ui(nodes: tuple[str, ...] = ()) -> WebUi:
    """
    Assemble the web UI into one HTML page with its security headers.

    :param nodes: addresses of all nodes, for the demo, whose port passes requests for
        ``/nodes/N/PATH`` on to the node with number N; empty: the page belongs to the
        node that serves it.
    """
    script = "\n".join(_read(f"{name}.js") for name in SCRIPTS)
    text = (
        _read("page.html")
        .replace('id="release">', f'id="release">{RELEASE}')
        .replace("<style>", f"<style>\n{_read('page.css')}")
        .replace("<script>", f'<script>\n"use strict";\n\n{script}')
    )
    if nodes:
        names = escape(" ".join(nodes))
        text = text.replace('<html lang="en"', f'<html lang="en" data-nodes="{names}"')
    policy = (
        "default-src 'none'; connect-src 'self'; img-src data:; base-uri 'none'; "
        "form-action 'none'; frame-ancestors 'none'; "
        f"script-src {_hash(text, 'script')}; style-src {_hash(text, 'style')}"
    )
    headers = (
        ("Content-Security-Policy", policy),
        ("X-Content-Type-Options", "nosniff"),
        ("Referrer-Policy", "no-referrer"),
    )
    return WebUi(text.encode(), headers)


def _read(name: str) -> str:
    return files(__package__).joinpath("ui", name).read_text("utf-8")


def _hash(text: str, element: str) -> str:
    [content] = re.findall(rf"<{element}>(.*?)</{element}>", text, re.DOTALL)
    return f"'sha256-{b64encode(sha256(content.encode()).digest()).decode()}'"
