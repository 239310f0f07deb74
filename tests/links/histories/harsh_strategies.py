"""Draws histories for ``HarshPlay``."""

from __future__ import annotations

from hypothesis import strategies as st

from .strategies import END, KEY, NODE, WRITES, operation

LARGE_KEY, PAGED = "g g g h", "hash hash set zset"


def joined(*parts: st.SearchStrategy[str] | str) -> st.SearchStrategy[str]:
    """Draw these parts of a history, one after the other."""
    drawn = [st.just(one) if isinstance(one, str) else one for one in parts]
    return st.tuples(*drawn).map(lambda texts: "; ".join(filter(None, texts)))


def maybe(part: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    """Draw a part of a history, or nothing."""
    return st.one_of(st.just(""), part)


def _at_an_end(
    history: st.SearchStrategy[str], ends: str = END
) -> st.SearchStrategy[str]:
    """Replace ``HERE`` by one end, and ``THERE`` by the other."""

    def placed(text: str, end: str) -> str:
        other = "office" if end == "shop" else "shop"
        return text.replace("THERE", other).replace("HERE", end)

    return st.builds(placed, history, st.sampled_from(ends.split()))


WAITS = operation("wait", seconds="0 0.02 0.1 0.6 3 10 30")
FAULTS = st.one_of(
    operation("cut_line", how="reset reset silently"),
    operation("heal_line"),
    operation("lose_answer", after_calls="0 1 2 3", late_s="0 0.3 2"),
    operation("crash", end=END, which=NODE),
    operation("dial_office", node="0 1"),
    operation("delay", seconds="0.005 0.05 0.3"),
)
FILLS = operation(
    "fill", end="HERE", key=LARGE_KEY, kind=PAGED, items="200 1500", by="DEL RENAME"
)
EDITS = st.one_of(
    operation(
        "edit", end="HERE", key=LARGE_KEY, how="set remove expire", item="0 1 2 3"
    ),
    operation(
        "churn", end="HERE", key=LARGE_KEY, items="1 40 -1 -40 -190", times="1 8"
    ),
    operation("churn", end="HERE", key=LARGE_KEY, items="1 -1", times="300"),
)
BULKS = st.one_of(
    operation("flood", end="HERE", keys="30 100", kb="0.1 3 5"),
    operation("flood", end="HERE", keys="1 2", kb="20 150"),
    operation("push_large", end="HERE", kb="20 150"),
)
HUGE = st.one_of(
    operation("flood", end="HERE", keys="1 3", kb="600 600 1200"),
    operation("push_large", end="HERE", kb="400 1200"),
)
TRADE = st.lists(joined(WRITES, WAITS), min_size=1, max_size=3).map("; ".join)
TROUBLE = maybe(joined(FAULTS, WAITS))
FAST, SLOW = "1000 100000", "16 16 64 128"
PROXY = "none tunnel nginx strict"
ANY_LINE = operation("line", kbit=f"64 {FAST}", proxy=PROXY)


def _rounds(
    *parts: st.SearchStrategy[str] | str, least: int = 1, most: int = 3
) -> st.SearchStrategy[str]:
    one_round = _at_an_end(joined(*parts))
    return st.lists(one_round, min_size=least, max_size=most).map("; ".join)


_ORDER = maybe(operation("prompt_order"))
LINES = st.one_of(
    joined(
        operation("line", kbit=SLOW, proxy=PROXY),
        maybe(operation("flap", up_s="15 40 90")),
        _rounds(TROUBLE, BULKS, TRADE, _ORDER, most=2),
    ),
    joined(
        operation("line", kbit=FAST, proxy=PROXY),
        _rounds(TROUBLE, HUGE, TRADE, _ORDER, most=2),
    ),
)
_REFUSED = st.one_of(
    joined(
        operation("cap", end="THERE", kb="300"),
        operation("flood", end="HERE", keys="30 100", kb="4 15"),
    ),
    joined(
        operation("limit", end="THERE", kb="100"),
        operation("push_large", end="HERE", kb="150")
        | operation("flood", end="HERE", keys="1", kb="150"),
    ),
    joined(operation("cap", end="THERE", kb="100"), FILLS, BULKS),
)
CAPS = _at_an_end(
    joined(
        operation("line", kbit=f"128 {FAST}", proxy=PROXY),
        maybe(operation("cap", end="HERE", kb="3000")),
        _REFUSED,
        WAITS,
        _rounds(TRADE, TROUBLE, _ORDER, most=2),
        maybe(operation("quiet")),
        maybe(operation("flood", end="HERE", keys="30 520", kb="0.01")),
    )
)
COLLECTIONS = _at_an_end(
    joined(
        ANY_LINE,
        maybe(operation("pages", end=END, items="8 64")),
        FILLS,
        WAITS,
        st.lists(
            joined(
                st.one_of(
                    EDITS,
                    EDITS,
                    FILLS,
                    operation("expire", end="HERE", key=LARGE_KEY, after_ms="0 900000"),
                ),
                operation("wait", seconds="0 0.02 0.1 0.6 3"),
                TROUBLE,
            ),
            max_size=8,
        ).map("; ".join),
        maybe(operation("cheap_edit", end="HERE", key=LARGE_KEY, how="set remove")),
    )
)
_SPLITS = st.one_of(
    operation("partition_shop heal_shop second_link"),
    operation("kill", end=END, which="primary other"),
    operation("start", end=END),
    operation("forget", end=END, key=KEY),
    operation("snapshot", end=END),
    operation("restore", end=END, what="snapshot", choice="continue fill"),
)
REPLICAS = _at_an_end(
    joined(
        operation("line", kbit=f"128 {FAST}", proxy=PROXY),
        operation("pages", end=END, items="8 64"),
        operation("fill", end="HERE", key="g", kind=PAGED, items="600"),
        WAITS,
        st.lists(
            joined(EDITS, _SPLITS | FAULTS, EDITS | FILLS | WRITES, WAITS),
            min_size=2,
            max_size=6,
        ).map("; ".join),
    )
)
_LOAD = operation("load", end="HERE", how="plain keep", line_s="0 0.5 5")
_BROKEN_LOAD = operation(
    "load", end="HERE", how="plain keep", line_s="0 0.5", lines="-1 2 5 9 14 18"
)
IMPORTS = _at_an_end(
    joined(
        ANY_LINE,
        "write_all end=shop; write_all end=office",
        maybe(FILLS),
        operation("push", end="THERE", elements="2 50 50"),
        TRADE,
        operation("wait", seconds="0.1 5 5"),
        maybe(joined("cut_line", operation("push", end="HERE", elements="2 50"))),
        "backup end=HERE; heal_line",
        maybe(operation("delete", end="THERE", key=KEY)),
        maybe(TRADE),
        operation("wait", seconds="0.1 5 20"),
        TROUBLE,
        maybe(joined("wipe end=HERE", TRADE, WAITS)),
        st.one_of(
            _LOAD,
            _BROKEN_LOAD,
            joined(_BROKEN_LOAD, TRADE, _LOAD | operation("unpause", end="HERE")),
        ),
        TRADE,
        TROUBLE,
    ),
    "office office office shop",
)
_MISTAKE = st.one_of(
    operation("unlinked", key=KEY, how="set delete"),
    joined(
        operation("clock", end=END, ahead_s="3600 -3600"),
        operation("expire", end=END, key=KEY, after_ms="900000"),
    ),
    joined(operation("cut_line"), BULKS, "wait seconds=30"),
    operation("twin"),
)
MISTAKES = joined(
    ANY_LINE,
    "write_all end=shop; write_all end=office",
    _rounds(TRADE, _MISTAKE, WAITS, TROUBLE, most=2),
)
_WORK = st.one_of(BULKS, BULKS, joined(FILLS, WAITS, EDITS), EDITS, TRADE)
_LINE_CHANGES = st.one_of(
    operation("line", kbit=f"32 128 {FAST}", proxy=PROXY),
    operation("flap", up_s="15 40"),
)
_RESTORES = st.one_of(
    operation("backup", end=END),
    joined("wipe end=HERE", WAITS, _LOAD),
    _LOAD,
    joined(_BROKEN_LOAD, maybe(operation("unpause", end="HERE"))),
)
EVERYTHING = joined(
    operation("line", kbit=f"128 {FAST}", proxy=PROXY),
    maybe(operation("cap", end=END, kb="200 600")),
    maybe(operation("limit", end=END, kb="100")),
    _rounds(
        _WORK,
        WAITS,
        st.sampled_from([FAULTS, _LINE_CHANGES, _MISTAKE, _RESTORES]).flatmap(
            lambda kind: kind
        ),
        WAITS,
        least=2,
        most=5,
    ),
)
