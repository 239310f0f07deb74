"""The output of ``kvs link resume``: what each choice does to the held rules."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from .link_table import Fields, ago, counted, one_line, rule_of

SHARED = (
    "two machines run this link, so each choice would delete or mix their data; give "
    "one of them a file with another name (kvs link add), or switch it off"
)
_OPEN = (
    "the keys keep changing, so the next choice also includes what their owner changes "
    "from now on"
)


def holds_of(link: Fields) -> list[Fields]:
    """Return the holds of a link's rules."""
    return [rule["hold"] for rule in link["rules"] if "hold" in rule]


def ids_for(link: Fields, choice: str) -> list[str]:
    """Return the ids of the holds of a link that a choice can end."""
    held = [rule for rule in link["rules"] if "hold" in rule]
    return [one["hold"]["id"] for one in held if choice in _effects(link, one)]


def preview(held: Sequence[Fields], now: float) -> str:
    """Describe what each choice would do."""

    def describe(link: Fields, rule: Fields) -> Iterator[str]:
        texts = _effects(link, rule)
        for choice, text in texts.items():
            is_same = choice != "continue" and text == texts["continue"]
            yield f"--{choice} {'does the same' if is_same else text}"

    if not held:
        return "no link is held"
    return "\n".join([*_lines(held, now, describe), "Nothing was changed."])


def effects(held: Sequence[Fields], choice: str, now: float) -> str:
    """Describe what a choice does at most."""

    def describe(link: Fields, rule: Fields) -> Iterator[str]:
        text = _effects(link, rule).get(choice)
        yield f"it {text}" if text else f"it stays held: --{choice} is no choice here"

    return "\n".join(_lines(held, now, describe))


def outcome(left: Sequence[Fields], again: Sequence[Fields], now: float) -> str:
    """
    Describe what has become of a choice.

    :param left: the links that still show a hold.
    :param again: those of them with a hold for which nothing was chosen.
    """
    if again:
        *lines, _ = preview(again, now).splitlines()
        why = "These rules hold, and have deleted nothing; look again, and choose:"
        return "\n".join([why, *lines])
    if left:
        return "The shop goes on when it has heard of this; see: kvs status"
    return "The link goes on; see: kvs status"


def _lines(
    held: Sequence[Fields],
    now: float,
    describe: Callable[[Fields, Fields], Iterator[str]],
) -> Iterator[str]:
    for link in held:
        yield f"{link['name']}:"
        if link.get("is_shared"):
            yield f"  {SHARED}"
        for rule in (rule for rule in link["rules"] if "hold" in rule):
            hold = rule["hold"]
            yield f"  {rule_of(rule)} (counted {ago(hold.get('counted_at'), now)})"
            yield f"    {one_line(rule.get('reason', ''))}"
            if not _effects(link, rule):
                yield "    a choice here has no effect, but you can drop the rule"
                continue
            yield from (f"    {line}" for line in describe(link, rule))
            if hold.get("is_open"):
                yield f"    {_OPEN}"


def _effects(link: Fields, status: Fields) -> dict[str, str]:
    """Return what each choice would do that this end can make for a held rule."""
    rule, hold, at_office = rule_of(status), status["hold"], link["end"] == "office"
    if hold.get("is_for_shop") and at_office:
        return {}
    ends = "at head office", "in the shop"
    at_target, at_source = ends if rule.starts_at_shop else ends[::-1]
    if not rule.is_mirror:
        text = _effect_on_queue(hold, at_target)
        return dict.fromkeys(("continue", "fill", "take-back"), text)
    deletes, replaces, adds = [
        int(hold.get(field, 0)) for field in ("deletes", "replaces", "adds")
    ]
    # The examples name the keys as the shop does.  Show their names at the target.
    prefix = rule.name_at(link["name"] * rule.starts_at_shop).decode()

    def names(field: str, count: int) -> str:
        some = [prefix + one.removeprefix(rule.name) for one in hold.get(field, ())]
        return one_line(", ".join(some[:count]))

    def overwrites(count: int, where: str) -> str:
        examples = names("replaced_examples", count)
        return f"overwrites {counted(count, 'key')} {where}" + (
            examples and f" (such as {examples})"
        )

    examples = names("examples", deletes)
    text = f"{overwrites(replaces, at_target)}, and deletes {counted(deletes, 'key')}"
    texts = dict.fromkeys(
        ("continue", "fill"), text + (examples and f", such as {examples}")
    )
    to_source = "the shop" if rule.starts_at_shop else "head office"
    copies = f"deletes none, and copies {counted(deletes, 'key')} to {to_source}"
    if rule.starts_at_shop:
        texts["fill"] = f"{overwrites(replaces - adds, at_target)}, {copies}"
    if adds:
        texts["fill"] += f"; in {counted(adds, 'key')} it adds up what both ends have"
    # Only head office can let a shop write head office's own keys.
    if hold.get("can_take_back") and (at_office or rule.starts_at_shop):
        texts["take-back"] = f"{overwrites(replaces, at_source)}, {copies}"
    return texts


def _effect_on_queue(hold: Fields, at_target: str) -> str:
    if repeats := int(hold.get("repeats", 0)):
        return (
            f"goes on with the list, and may repeat up to {counted(repeats, 'element')}"
        )
    if lost := int(hold.get("lost", 0)):
        return (
            f"goes on without {counted(lost, 'element')} that may be lost {at_target}"
        )
    return "goes on with the list; no element can arrive twice"
