"""The options that ``kvs link add`` and ``kvs link set`` share: rules and addresses."""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import click
from msgspec.structs import replace

from twisted_kvs.client.connections.nodes import NodeAddress, parse_nodes
from twisted_kvs.core.auth.access_tokens import check_name
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.link_rules import KINDS, SHOP, LinkRules, Rule

from .client_options import BadInput
from .terminal import warn

_RULE_OPTIONS = {
    "--pull PREFIX": "Mirror these keys of head office in the shop, where they are "
    "read-only.",
    "--push PREFIX": "Mirror these keys of the shop at head office, as NAME:PREFIX.",
    "--send LIST": "Move the elements of this list to the same list at head office.",
    "--receive LIST": "Move the elements of NAME:LIST at head office to LIST in the "
    "shop.",
    "--as TEXT": "The name at head office of the rule before this option.  In both "
    f"names, {SHOP} then stands for the shop's NAME.",
}


class CommandWithRules(click.Command):
    """A command with ``rule_options``; its function gets them as the list ``rules``."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # Only the parser knows in which order different options were given.
        _, _, order = self.make_parser(ctx).parse_args(args=[*args])
        rest = super().parse_args(ctx, args)
        if not ctx.resilient_parsing:
            values = {name: iter(ctx.params.pop(name)) for name in (*KINDS, "as")}
            values["drop"] = iter(ctx.params.get("drop", ()))
            names = [one.name for one in order if one.name and one.name in values]
            ctx.params["rules"] = _rules((name, next(values[name])) for name in names)
        return rest


def rule_options(command: Callable[..., None]) -> Callable[..., None]:
    """Decorate the function of a ``CommandWithRules`` with the options for rules."""
    for usage, text in reversed(_RULE_OPTIONS.items()):
        name, metavar = usage.split()
        command = click.option(name, multiple=True, metavar=metavar, help=text)(command)
    return command


def _rules(options: Iterable[tuple[str, str]]) -> list[Rule]:
    rules: list[Rule] = []
    previous = ""
    for option, text in options:
        if option == "as":
            if previous not in KINDS:
                raise BadInput(
                    f"--as {text:.100}: expected it once after its rule, as in: --pull "
                    f"price: --as '{SHOP}:price:'"
                )
            rules[-1] = _renamed(rules[-1], text)
        rules += [Rule.parse(kind, text) for kind in KINDS if kind == option]
        previous = option
    return rules


def _renamed(rule: Rule, text: str) -> Rule:
    given = Rule.parse(rule.kind, text)
    if not given.name:
        raise BadInput(f"--as: got no name for '{rule!s:.100}'")
    if given.name != text and given.db != rule.db:
        raise BadInput(
            f"--as {text:.100}: expected database {rule.db}; a rule has the same "
            "database at both ends"
        )
    return replace(rule, at_office=given.name)


def parse_rules(text: str) -> list[Rule]:
    """
    Return the rules in a text such as ``--pull price: --send orders``.

    :raises BadConfiguration: if it has anything else.
    """

    @click.command(cls=CommandWithRules, add_help_option=False)
    @rule_options
    def command() -> None:
        """Only its parser is used."""

    try:
        rules: list[Rule] = command.make_context("", shlex.split(text)).params["rules"]
    except (click.ClickException, ValueError) as error:
        expected = ", ".join(_RULE_OPTIONS)
        raise BadConfiguration(f"got {text!r} ({error}), expected {expected}") from None
    return rules


def rules_of_shops(rules: Mapping[str, Sequence[Rule]]) -> list[LinkRules]:
    """
    Return the rules of each shop; raise if they are invalid, or two shops share keys.
    """
    from twisted_kvs.links.fleet.overlaps import claims_of, overlaps

    shops = []
    for name, own in rules.items():
        check_name(name)
        shops.append(LinkRules.of(name, [one.for_shop(name) for one in own]))
        shops[-1].check()
    if reasons := [*overlaps(claims_of(shops)).values()]:
        raise BadConfiguration(f"{reasons[0]}; expected each shop's own keys")
    return shops


def rule_warnings(rules: Iterable[Rule]) -> Iterator[str]:
    """Warn of names that are valid, but probably do not mean what was intended."""
    for rule in rules:
        option = f"--{rule.in_shop}"
        if "," in rule.name:
            yield (
                f"{option} is one rule, for a name with a comma; for several rules, "
                f"repeat --{rule.kind}"
            )
        if SHOP in rule.name and not rule.at_office:
            yield (
                f"{option} is taken literally; {SHOP} stands for the shop's name only "
                "in a rule with --as"
            )
        for word in re.findall(r"\{\w*\}", rule.at_office):
            if word != SHOP and word not in rule.name:
                yield f"--as: {word} is taken literally; only {SHOP} is a placeholder"


def parse_office(values: Sequence[str], *, tls: bool | None) -> dict[str, NodeAddress]:
    """
    Return the URLs in the values of ``--office``, each with its address.

    :param tls: whether an address without a scheme has TLS; None if that is not known.
    """
    from twisted_kvs.links.link_file import URL_PATH

    addresses = {}
    for text in ",".join(values).split(",") if values else ():
        scheme, separator, rest = text.strip().rpartition("://")
        address, slash, path = rest.partition("/")
        [node] = parse_nodes([scheme + separator + address], tls=bool(tls))
        if tls is None and not scheme:
            raise BadConfiguration(
                f"--office: write https://{rest:.100} or http://{rest:.100}; this node "
                "has no TLS, but the shops may dial a proxy that has"
            )
        if not re.fullmatch(URL_PATH, path := (slash + path).rstrip("/")):
            raise BadConfiguration(
                f"--office: got the path {path!r:.100}, expected one like /kvs, "
                "without a query"
            )
        addresses[node.url + path] = node
    return addresses


def read_ca(path: str) -> str:
    """Return the certificates in a file, if shops can use all of them."""
    from twisted_kvs.links.authorities import bundle_of, doubts, why_unusable
    from twisted_kvs.service.configuration.text_files import read_text

    text = read_text(path)
    if "PRIVATE KEY" in text:
        raise BadConfiguration(f"{path} has a private key; expected only certificates")
    if why := why_unusable(text, time.time()):
        raise BadConfiguration(f"{path} has {why}")
    for doubt in doubts(text):
        warn(f"{path}: {doubt}")
    return b"".join(bundle_of(text).certificates).decode(errors="replace")
