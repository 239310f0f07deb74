"""
The rules that head office adds, renames and drops in a history, and what each may move.

A lane is one such rule under both of its names.  A renamed queue keeps its source, so
its elements could arrive under both names.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from tests.links.chain import RULES, Cluster
from twisted_kvs.core.causality import Name
from twisted_kvs.core.keys.link_rules import Rule

NAMED = {
    "pull": (Rule("pull", "offer:"), Rule("pull", "offer:", 0, "{shop}:offer:")),
    "push": (Rule("push", "stock:"), Rule("push", "stock:", 0, "stock:{shop}:")),
    "send": (Rule("send", "returns"), Rule("send", "returns", 0, "{shop}:returns")),
    "receive": (
        Rule("receive", "tasks"),
        Rule("receive", "shop7:tasks", 0, "{shop}:tasks"),
    ),
}
"""For each kind: the rule with the ``plain`` name, and with its ``own``."""
ALLOW = "stock:", "returns"
FORBIDDEN = {
    "pull": Rule("pull", "card:"),
    "push": Rule("push", "session:"),
    "send": Rule("send", "logins"),
}
"""These reach keys of the shop that its file does not allow."""
PRIVATE = "confidential"
"""The names, values and elements under ``FORBIDDEN`` have this word."""


@dataclass
class Lane:
    """What clients have written for one lane since the history last settled."""

    rules: tuple[Rule, Rule]
    shop: Cluster
    office: Cluster
    embargoed: set[bytes] = field(default_factory=set)
    """The keys or elements written after head office dropped or paused the rule."""
    kept: set[bytes] = field(default_factory=set)
    """The keys at the target that only a new choice may delete."""
    is_chosen: bool = False
    may_hold: bool = False
    """Whether the history has given the rule a cause for a lasting hold."""
    pushed: dict[bytes, Name] = field(default_factory=dict)
    """The elements in their order, each with the node that has taken it."""
    may_be_lost: set[bytes] = field(default_factory=set)
    repeats: dict[str, int] = field(default_factory=dict)
    """What the chosen holds have counted, by their ids."""

    def __post_init__(self) -> None:
        self.is_mirror = self.rules[0].is_mirror
        ends = [(self.shop, ""), (self.office, RULES.name)]
        source, target = ends if self.rules[0].starts_at_shop else ends[::-1]
        self.source, self.target = source[0], target[0]
        self.sources = [one.name_at(source[1]) for one in self.rules]
        self.targets = [one.name_at(target[1]) for one in self.rules]

    def rule_among(self, rules: Iterable[Rule]) -> Rule | None:
        return next((one for one in rules if one in self.rules), None)

    def arrived(self) -> list[bytes]:
        """Return the keys or the elements at the target, under both names."""
        names = dict.fromkeys(self.targets)
        if self.is_mirror:
            return [key for name in names for key in self.target("KEYS", name + b"*")]
        return [one for name in names for one in self.target.queue(name.decode())]

    def check_target(self) -> None:
        """Check that nothing has passed a drop, and that no key is gone."""
        arrived = self.arrived()
        names = {one.rpartition(b":")[2] if self.is_mirror else one for one in arrived}
        assert not (late := self.embargoed & names), f"moved after a drop: {_few(late)}"
        assert not (gone := self.kept - {*arrived}), f"gone without a choice: {gone}"
        if self.is_mirror and not self.is_chosen:
            self.kept |= {*arrived}

    def lacking(self, rule: Rule | None, *, may_be_at_both: bool) -> str:
        """Return what the lane has yet to do; ``rule`` is None if it is dropped."""
        if self.is_mirror and rule:
            index = self.rules.index(rule)
            wanted = self.source.contents(self.sources[index].decode())
            found = self.target.contents(self.targets[index].decode())
            return f"{rule} has {[*found]}, not {[*wanted]}; " * (wanted != found)
        if self.is_mirror or (may_be_at_both and not rule):
            return ""
        waiting = {*self.source.queue(self.sources[0].decode())}
        waiting &= waiting if rule else {*self.arrived()}
        return f"{self.rules[0]} has not removed {_few(waiting)}; " * bool(waiting)

    def check_queue(self, *, may_repeat: bool, has_diverged: bool) -> None:
        """Check that each element has arrived once and in order, or still waits."""
        arrived, waiting = self.arrived(), self.source.queue(self.sources[0].decode())
        details = f"{self.rules[0]}: {_few(arrived)} of {_few(self.pushed)}"
        lost = self.pushed.keys() - self.may_be_lost - {*arrived, *waiting}
        assert not lost, f"lost: {_few(lost)}; {details}"
        repeats = Counter(arrived).total() - len({*arrived})
        counted = sum(self.repeats.values())
        assert may_repeat or repeats <= counted, f"repeats: {details}; {self.repeats}"
        origins = [{one} for one in self.source.names] if has_diverged else []
        for name in self.targets if not repeats else ():
            for nodes in origins or [{*self.source.names}]:
                found = self.target.queue(name.decode())
                found = [one for one in found if self.pushed.get(one) in nodes]
                remaining = iter(self.pushed)
                assert all(one in remaining for one in found), f"disorder: {details}"


def _few(elements: Iterable[bytes]) -> list[bytes]:
    return [one.partition(b" ")[0] for one in elements]
