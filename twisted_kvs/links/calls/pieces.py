"""The calls that carry a long request or answer in pieces."""

CALLS: tuple[type, ...] = ()
