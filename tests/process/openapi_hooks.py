"""
Tells schemathesis, which loads this module, what the description of the API cannot.

Some headers and parameters exclude each other, and some strings only a node can make.
"""

from __future__ import annotations

import json
import os
from typing import Any

import schemathesis
from hypothesis import strategies as st
from schemathesis.hooks import HookContext

FORM = "application/x-www-form-urlencoded"
IN_FUTURE = "4000000000"
DATABASES = {str(number) for number in range(16)}
OF_KIND = {
    "list": ["YQ=="],
    "stream": [["1-0", ["YQ==", "YQ=="]]],
    "counter": 5,
    "hash": {"/w==": ""},
    "set": ["/w=="],
    "zset": {"/w==": 1},
}
MEMBER, PAYLOAD = os.environ["KVS_TESTED_MEMBER"], os.environ["KVS_TESTED_PAYLOAD"]

schemathesis.openapi.format("ip-port", st.just(MEMBER))
schemathesis.openapi.format("kvs-checkpoint", st.just("now"))
schemathesis.openapi.format("kvs-causal-payload", st.just(PAYLOAD))
schemathesis.openapi.format("kvs-star", st.just("*"))
schemathesis.openapi.format(
    "kvs-etags", st.sampled_from(["*", '"9c1f0b7e"', 'W/"9c1f0b7e", "7be0d1f2"'])
)


@schemathesis.serializer("application/x-ndjson")
def write_line(_context: Any, value: object) -> bytes:
    """Return a line; OpenAPI cannot describe several."""
    return value if isinstance(value, bytes) else json.dumps(value).encode()


@schemathesis.hook
def map_case(_context: HookContext, case: Any) -> Any:
    """Remove from a valid request what its other parts exclude."""
    if case.path == "/v1/watch":
        case.query = {**(case.query or {}), "follow": "false"}  # Else it never ends.
    is_positive = case.meta.generation.mode.is_positive
    if str((case.query or {}).get("db")) in DATABASES:
        # In a database every name is valid, but only a node can make ``after``.
        for name in ("after", "delimiter", "delimiters") if is_positive else ("db",):
            case.query.pop(name, None)
    if is_positive:
        if "If-Match" in (case.headers or ()):
            case.headers.pop("If-None-Match", None)
        if "delimiter" in (case.query or ()):
            case.query.pop("delimiters", None)
        if case.path == "/v1/export" and case.query:
            case.query.pop("since", None)  # Only a node can make a checkpoint.
        if "since" in (case.query or ()):
            case.query["since"] = "now"  # The fuzzer does not always keep to a format.
        if "key" in (case.query or ()):
            case.query.pop("conflicts", None)
            for name in ("prefix", "after", "limit", "delimiter", "delimiters"):
                case.query.pop(name, None)
        if case.path == "/v1/bulk":
            case.body = {"key": "a", "value": 1}
        if case.path == "/kvs/links/resume":
            case.body = {"holds": {}, "choice": "fill"}  # The cluster has no links.
        if case.path == "/kvs/links/preview":
            case.body = {"holds": {}}
        if case.path in ("/kvs/links/check", "/kvs/links/count"):
            case.body = {"links": []}
        if case.path in ("/kvs/links/set", "/kvs/links/remove"):
            case.body = {"all": True}
        if case.path == "/v1/commands":
            # The fuzzer finds these keys in listings, and writes other values to them.
            commands = [["ZADD", "a zset", "inf", "m"], ["INCR", "a sum"]]
            case.body = {"commands": [["DEL", "a zset", "a sum"], *commands]}
        if isinstance(case.body, dict) and "writes" in case.body:
            writes = {
                write.setdefault("key", "k"): write for write in case.body["writes"]
            }
            case.body["writes"] = list(map(make_valid, writes.values()))
        if case.media_type == FORM and isinstance(case.body, dict):
            # A list would be a repeated field.
            case.body = {name: str(value) for name, value in case.body.items()}
    return case


def make_valid(write: dict[str, Any]) -> dict[str, Any]:
    """Return a write of a batch without the fields that its others exclude."""
    for name, *excluded in (
        ("key", "key_base64"),
        ("value", "base64", "deleted"),
        ("base64", "deleted"),
        ("if_match", "if_none_match"),
        ("ttl", "expires"),
    ):
        if name in write:
            write = {key: value for key, value in write.items() if key not in excluded}
    write["key"] = write["key"][:1000]  # The limit is in bytes.
    if not (0 < len(write["key"]) <= 200 and write["key"].isprintable()):
        write.setdefault("db", 0)
    for name in ("length", "last_id", "offset", "field_expires"):
        write.pop(name, None)
    if "kind" in write and "value" in write:
        write["value"] = OF_KIND[write["kind"].partition("+")[0]]
    else:
        write.pop("kind", None)
    if "base64" in write:
        # Nodes keep any text, but the fuzzer wants a real type in answers.
        write["content_type"] = "image/png"
    else:
        write.pop("content_type", None)
    if "value" not in write and "base64" not in write:
        write = {key: write[key] for key in write if key not in ("ttl", "expires")}
        write["deleted"] = True
    for name in write.keys() & {"ttl", "db"}:
        write[name] = int(write[name])  # 60.0 is an integer in schemas.
    if "expires" in write:
        write["expires"] = IN_FUTURE
    return write
