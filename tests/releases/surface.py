"""
What the last release documents for programs: ``surface.txt``, a fact a line.

``python -m tests.releases.surface`` writes the file anew, when a release is frozen.
``X=`` takes a value, ``1:x`` is the first argument, ``?x`` is in the query, ``X:`` is a
header, and ``$X`` an environment variable.

Facts are so small that compatible changes only add some.  The one exception is an
input that was ``required`` and becomes ``optional``.
"""

from __future__ import annotations

import dis
import inspect
import json
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import reduce
from itertools import count
from operator import getitem
from pathlib import Path
from pkgutil import resolve_name
from types import FunctionType, SimpleNamespace
from typing import Any, cast

import click
import msgspec
from click.testing import CliRunner
from prometheus_client.parser import text_string_to_metric_families

from tests.manual.marks import documented_names
from tests.support.client.memory import PORT, MemoryClient, World
from tests.support.resp.redis_case import OneNodeCase
from tests.support.sources import PROJECT
from tests.support.web.fakes import RawClient
from tests.support.web.metrics_case import MetricsCase
from twisted_kvs.cli import client_options
from twisted_kvs.cli.main import main
from twisted_kvs.client import Client
from twisted_kvs.core.causality import Name
from twisted_kvs.peers.sockets.certificates import Certificates
from twisted_kvs.service.configuration import options, variables
from twisted_kvs.web.messages import bodies
from twisted_kvs.web.messages.batches import KeyWrite

FILE = Path(__file__).with_name("surface.txt")
USER_DOCS = (
    "README.md",
    "docs/guide/*.md",
    "docs/operations/*.md",
    "docs/reference/*.md",
)
MEMBER = "10.0.0.24:8080"
COMMANDS = (
    *("put k v", "get k", "why k", "resolve k w", "delete k"),
    *("put --raw --ttl 9 k v", "get k", "ls", f"remove {MEMBER}", f"add {MEMBER}"),
    "watch",
)
"""They print a line of JSON, or several."""
_DETAIL = re.compile(r" (required|optional|counter|gauge|histogram|= .*|is a \w+)$")


def read() -> set[str]:
    """Return the facts in the file."""
    return set(FILE.read_text("utf-8").splitlines())


def find_breaks(promised: set[str], offered: set[str]) -> list[str]:
    """Return facts that no longer hold, and new inputs that old programs lack."""
    eased = {re.sub(" optional$", " required", fact) for fact in offered}
    demands = {
        fact
        for fact in offered - promised
        if fact.endswith(" required") and fact.rsplit(" ", 2)[0] in promised
    }
    return sorted(promised - offered - eased | demands)


def unannounced(breaks: Sequence[str], upgrade_steps: str) -> list[str]:
    """Return the breaks that no upgrade step names; a whole covers its parts."""
    named = set(re.findall(r"[\w/{}-]+", " ".join(re.findall("`.+?`", upgrade_steps))))
    subjects = {fact: _DETAIL.sub("", fact) for fact in breaks}
    announced = [one for one in subjects.values() if _last_name(one) in named]
    parts = tuple(f"{one}{separator}" for one in announced for separator in " .{")
    return [fact for fact in breaks if not f"{fact} ".startswith(parts)]


def _last_name(subject: str) -> str:
    return str(re.findall(r"[\w/{}-]+", subject)[-1])


def describe() -> set[str]:
    """Return what the code offers, as far as the manual or a help text names it."""
    world, case = World(), MetricsCase()
    world.start()
    case.cluster, case.names = world.cluster, [Name(name) for name in world.names]
    plain = SimpleNamespace(required=False)
    certificates = SimpleNamespace(expires=lambda: 1.0, files=plain, server=None)
    certificates.server_for_shops = None
    certificates.metrics = lambda: Certificates.metrics(cast(Any, certificates))
    case.certificates = cast(Certificates, certificates)
    site = case.port_of(0)
    world.listen(world.names[0].partition(":")[0], PORT, site)
    node = RawClient.of(site)
    return {
        *_python(),
        *_node_options(),
        *_commands(),
        *_documented(_output(world)),
        *_routes(node.ask(b"GET", b"/v1/openapi.json").json),
        *_documented(_bodies(node)),
        *_metrics(node.ask(b"GET", b"/metrics").body.decode()),
        *_redis_commands(),
    }


def _documented(facts: Iterable[str]) -> Iterator[str]:
    """Leave out the fields that no page names; they may change freely."""
    pages = (path for pattern in USER_DOCS for path in PROJECT.glob(pattern))
    words = {word for x in pages for word in re.findall(r"\w+", x.read_text("utf-8"))}
    return (fact for fact in facts if _last_name(_DETAIL.sub("", fact)) in words)


def _python() -> Iterator[str]:
    for name in documented_names():
        yield from _name(name, resolve_name(name))


def _name(name: str, thing: Any) -> Iterator[str]:
    of_error = isinstance(thing, str | int) and name.endswith((".code", ".status"))
    yield f"{name} = {thing!r}" if of_error else name
    # Programs create clients only, and get all other objects from them.
    if inspect.isfunction(thing) or name.endswith("Client"):
        given = inspect.signature(thing).parameters.values()
        for at, one in enumerate((one for one in given if one.name != "self"), 1):
            yield f"{name} {one.name}= {_need(one.default is one.empty)}"
            if one.kind is not one.KEYWORD_ONLY:
                yield f"{name} {at}:{one.name}"
    for kind in thing.__mro__ if inspect.isclass(thing) else ():
        if kind.__module__ in {"builtins", "typing"}:
            continue
        if kind is not thing and not kind.__name__.startswith("_"):
            yield f"{name} is a {kind.__name__}"
            continue
        members = {*vars(kind), *inspect.get_annotations(kind)}
        members |= {"code", "status"} & {*dir(kind)}
        start = vars(kind).get("__init__")
        if isinstance(start, FunctionType):
            steps = dis.get_instructions(start)
            members |= {one.argval for one in steps if one.opname == "STORE_ATTR"}
        for member in members:
            if re.match("[a-z]|__a?enter", member):
                yield from _name(f"{name}.{member}", getattr(thing, member, None))


def _need(required: object) -> str:
    return "required" if required else "optional"


def _node_options() -> Iterator[str]:
    yield f"twistd kvs ${variables.SECRET}"
    yield f"twistd kvs ${variables.LINK_PROXY}"
    valued = [(f"{name}=", text) for name, *_, text in options.Options.optParameters]
    flags = [(name, text) for name, _, text in options.Options.optFlags]
    for option, text in valued + flags:
        yield f"twistd kvs --{option} optional"
        if variable := re.match("([A-Z_]+): ", str(text)):
            yield f"twistd kvs ${variable[1]}"


def _commands() -> Iterator[str]:
    group: Any = main.to_info_dict(click.Context(main, **main.context_settings))
    named = {f"kvs {name}": command for name, command in group["commands"].items()}
    links = named["kvs link"]["commands"]
    named |= {f"kvs link {name}": command for name, command in links.items()}
    for name, command in {"kvs": group, **named}.items():
        yield name
        place = count(1)
        for one in command["params"]:
            need = _need(one["required"])
            if one["param_type_name"] == "argument":
                yield f"{name} {next(place)}:{one['name']} {need}"
                continue
            for option in one["opts"]:
                yield f"{name} {option}{'' if one['is_flag'] else '='} {need}"
            if one["envvar"]:
                yield f"{name} ${one['envvar']}"
    for error in click.ClickException.__subclasses__():
        if error.__module__ == client_options.__name__:
            yield f"kvs exits with {error.exit_code}: {error.__name__}"


def _output(world: World) -> Iterator[str]:
    """Run commands, and describe what they print with ``--json``."""

    def connect(nodes: str, **options: str | None) -> Client:
        client = MemoryClient(world, nodes, **options)
        assert client._session._token == "token"
        return client

    def interrupt() -> None:
        raise KeyboardInterrupt

    yield "kvs $KVS_TOKEN"
    for line in COMMANDS:
        if line == "watch":
            world.callLater(1, interrupt)
        given = [*line.split(), "--json", "--node", world.names[0]]
        runner = CliRunner(env={"KVS_TOKEN": "token"})
        result = runner.invoke(main, given, obj=connect)
        assert result.exit_code == 0, (line, result.output)
        for printed in result.stdout.splitlines():
            for field in _fields(json.loads(printed)):
                yield f"kvs {given[0]} --json prints {field}"


def _fields(value: object, path: str = "") -> Iterator[str]:
    """Yield the names in a JSON value, but not those of nodes."""
    if isinstance(value, list):
        for one in value:
            yield from _fields(one, path)
    elif isinstance(value, dict):
        for name, one in value.items():
            if ":" not in name:
                yield path + name
            yield from _fields(one, f"{path}{'*' if ':' in name else name}.")


def _routes(api: Any) -> Iterator[str]:
    """Describe the paths of an OpenAPI document."""

    def follow(part: Any) -> Any:
        path = part.get("$ref", "").split("/")[1:]
        return reduce(getitem, path, api) if path else part

    def fields(schema: Any, path: str = "") -> Iterator[str]:
        schema = follow(schema)
        if "items" in schema:
            yield from fields(schema["items"], path)
        for name, one in schema.get("properties", {}).items():
            yield f"{path}{name} {_need(name in schema.get('required', ()))}"
            yield from fields(one, f"{path}{name}.")

    for path, methods in api["paths"].items():
        for method, operation in methods.items():
            name = f"{method.upper()} {path}"
            yield name
            for one in map(follow, operation["parameters"]):
                shown = {"query": f"?{one['name']}", "header": f"{one['name']}:"}
                if one["in"] in shown:
                    yield f"{name} {shown[one['in']]} {_need(one['required'])}"
            asked = operation.get("requestBody", {"content": {}})
            for kind, body in asked["content"].items():
                yield f"{name} {kind}"
                yield from (f"{name} {kind} {one}" for one in fields(body["schema"]))
            for status, answer in operation["responses"].items():
                folder = path.split("/")[1]
                start = f"{name} {status}" if status < "400" else f"/{folder}/ error"
                yield start
                yield from (f"{start} {header}:" for header in answer["headers"])
                for body in answer.get("content", {}).values():
                    for one in fields(body["schema"]):
                        yield f"{start} {one.split()[0]}"


def _bodies(node: RawClient) -> Iterator[str]:
    """Describe what OpenAPI leaves open: the lines of streams, and reports."""
    for line in (bodies.KeyLine, bodies.ResetLine, bodies.CheckpointLine):
        for field in ("type", *line.__struct_encode_fields__):
            yield f"GET /v1/watch 200 {line.__struct_config__.tag}: {field}"
    for one in msgspec.structs.fields(KeyWrite):
        yield f"POST /v1/bulk application/x-ndjson {one.name} {_need(one.required)}"
    for path in ("/health/live", "/health/ready", "/kvs/status"):
        for field in _fields(node.ask(b"GET", path.encode()).json):
            yield f"GET {path} 200 {field}"


def _metrics(text: str) -> Iterator[str]:
    for family in text_string_to_metric_families(text):
        name = family.name + "_total" * (family.type == "counter")
        yield f"metric {name} {family.type}"
        for sample in family.samples:
            for label, value in sample.labels.items():
                # Other values are numbers and addresses.
                shown = f'="{value}"' if value.isidentifier() else ""
                yield f"metric {name}{{{label}{shown}}}"


def _redis_commands() -> Iterator[str]:
    case = OneNodeCase()
    case.setUp()
    for name in cast(list[bytes], case.ask("COMMAND", "LIST")):
        yield f"redis {name.decode().upper()}"


if __name__ == "__main__":
    FILE.write_text("\n".join(sorted(describe())) + "\n", "utf-8")
