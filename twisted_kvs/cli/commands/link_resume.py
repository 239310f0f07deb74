"""``kvs link resume``: previews the choices for held links, and makes one."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Sequence

import click

from twisted_kvs.cli.admin import hold_table
from twisted_kvs.cli.admin.hold_table import holds_of
from twisted_kvs.cli.admin.link_table import Fields
from twisted_kvs.cli.client_options import BadInput, flag, with_client
from twisted_kvs.cli.terminal import echo
from twisted_kvs.client import Client

from .link_polls import links_named, poll

WAIT_S = 120
"""How long the command waits for the shops.  A held shop reports every 10 s, and takes
no choice for 75 s after its machine was replaced."""


@click.command()
@click.argument("names", nargs=-1, metavar="[NAME]...")
@flag(
    "--continue",
    "Make each mirror equal to its owner's keys, and move what the lists have.",
    parameter="goes_on",
)
@flag(
    "--fill",
    "The same, but first give a shop its keys and totals from head office.",
)
@flag(
    "--take-back",
    "The same, but first give a restored owner the newer keys of its mirror.",
)
@flag("--all", "Choose for all held shops.", parameter="all_shops")
@with_client
def resume(
    client: Client,
    names: tuple[str, ...],
    all_shops: bool,
    as_json: bool,
    **given: bool,
) -> None:
    """
    Show why links are held, and what each choice would delete or repeat.

    Run it in the shop or at head office.  It changes nothing without a choice.  Head
    office then needs the NAME of a shop, or --all.  If a choice would do more than was
    shown, the rule holds again, and the exit status is 1.
    """
    options = {"continue": "goes_on", "fill": "fill", "take-back": "take_back"}
    choices = [choice for choice, option in options.items() if given[option]]
    if len(choices) > 1:
        raise BadInput(f"got --{choices[0]} and --{choices[1]}, expected one of them")
    held = _held(links := links_named(client, names))
    if not choices:
        held = _counted_now(client, held, held)
        _note_preview(client, links, held)
        echo(json.dumps(held) if as_json else hold_table.preview(held, time.time()))
        return
    _check_chosen(held, is_named=bool(names), all_shops=all_shops)
    # Do not count again after a preview: the choice is for what the operator has seen.
    unseen = [
        link
        for link in held
        if link.get("previewed") is None
        and not all(hold.get("counted_for") for hold in holds_of(link))
    ]
    _choose(client, _counted_now(client, held, unseen), choices[0], as_json=as_json)


def _held(links: Sequence[Fields]) -> list[Fields]:
    return [link for link in links if holds_of(link) or link.get("is_shared")]


def _check_chosen(held: list[Fields], *, is_named: bool, all_shops: bool) -> None:
    if all_shops:
        return
    if shared := [link["name"] for link in held if link.get("is_shared")]:
        raise click.ClickException(f"{shared[0]}: {hold_table.SHARED}")
    if not is_named and any(link["end"] == "office" for link in held):
        raise BadInput("expected the NAME of a shop, or --all")


def _wait(
    client: Client, held: list[Fields], is_due: Callable[[str, Fields], bool]
) -> list[Fields]:
    """Return the links that are held when no running one has a hold that is due."""

    def is_busy(link: Fields) -> bool:
        return _can_answer(link) and any(
            is_due(link["name"], hold) for hold in holds_of(link)
        )

    if not any(map(is_busy, held)):
        return held
    return _held(poll(client, {link["name"] for link in held}, is_busy, WAIT_S))


def _can_answer(link: Fields) -> bool:
    return link["state"] != "cut" and not link.get("is_paused")


def _counted_now(
    client: Client, held: list[Fields], stale: list[Fields]
) -> list[Fields]:
    """Return the held links after the ``stale`` ones have counted again."""
    if not (names := {link["name"] for link in stale if _can_answer(link)}):
        return held
    request = client.ask("POST", "/kvs/links/count", {"links": sorted(names)})["id"]
    return _wait(
        client,
        held,
        lambda name, hold: name in names and request not in hold.get("counted_for", ()),
    )


def _note_preview(client: Client, links: list[Fields], held: list[Fields]) -> None:
    """Store in the cluster the ids of the holds that this preview shows."""
    if held:
        ids: dict[str, list[str]] = {link["name"]: [] for link in links}
        ids |= {link["name"]: [hold["id"] for hold in holds_of(link)] for link in held}
        client.ask("POST", "/kvs/links/preview", {"holds": ids})


def _is_as_previewed(link: Fields) -> bool:
    """A shop also counts by itself, as after a restart, and more rules may hold."""
    seen = link.get("previewed")
    return seen is None or all(hold["id"] in seen for hold in holds_of(link))


def _choose(client: Client, held: list[Fields], choice: str, *, as_json: bool) -> None:
    chosen = [*filter(_is_as_previewed, held)]
    ids: dict[str, list[str]] = {link["name"]: [] for link in held}
    ids |= {link["name"]: hold_table.ids_for(link, choice) for link in chosen}
    if any(ids.values()):
        body = {"holds": {name: some for name, some in ids.items() if some}}
        client.ask("POST", "/kvs/links/resume", body | {"choice": choice})
    if as_json or not held:
        echo(json.dumps(held) if as_json else hold_table.preview(held, time.time()))
    elif chosen:
        echo(hold_table.effects(chosen, choice, time.time()))
    left = _wait(client, held, lambda name, hold: hold["id"] in ids[name])
    again = [
        link
        for link in left
        if any(hold["id"] not in ids[link["name"]] for hold in holds_of(link))
    ]
    _note_preview(client, again, again)
    if held and not as_json:
        echo(hold_table.outcome(left, again, time.time()))
    if again:
        raise click.exceptions.Exit(1)
