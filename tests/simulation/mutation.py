"""A way to break a rule of ``docs/internals/protocol.md``."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Mutation:
    """One way to break one rule."""

    rule: str
    says: str
    """What the patched package does wrong."""
    patches: tuple[tuple[str, str], ...]
    """Old and new text. The package contains each old text exactly once."""
    test: str = ""
    """The ordinary test that notices it, if thousands of histories may not."""
    merging: bool = False
    """Whether it is tried on the histories of ``kvs simulate --merging``."""
    groups: bool = False
    """The same for ``--groups``."""
    sites: bool = False
    """The same for ``--sites``."""
    queues: bool = False
    """The same for ``--queues``."""
    evictions: bool = False
    """The same for ``--evictions``."""
    majority: bool = False
    """The same for ``--majority``."""
    early: bool = False
    """The same for ``--early``."""
    control: bool = False
    """The same for ``--control``."""

    @property
    def modes(self) -> list[str]:
        """The modes of its histories; without others, plain values and CRDTs."""
        if self.control:
            return ["control"]
        names = "merging", "queues", "evictions", "sites", "groups", "majority", "early"
        values = [] if self.merging or self.queues else ["plain", "merging"]
        return values + [name for name in names if getattr(self, name)]

    def __str__(self) -> str:
        """Return rule and description."""
        return f"{self.rule}: {self.says}"
