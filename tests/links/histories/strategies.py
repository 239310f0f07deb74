"""Draws histories for ``Play``."""

from __future__ import annotations

from operator import add

from hypothesis import strategies as st


def operation(names: str, **choices: str) -> st.SearchStrategy[str]:
    """Draw one of some operations, and each of its arguments from some words."""
    arguments = [
        st.sampled_from([f"{parameter}={word}" for word in words.split()])
        for parameter, words in choices.items()
    ]
    return st.tuples(st.sampled_from(names.split()), *arguments).map(" ".join)


END, KEY, NODE = "shop office", "a b c", "primary other all"
KINDS = "text counter hash set zset list stream"
WRITES = st.one_of(
    operation("write", end=END, key=KEY, kind=KINDS, how="anew more"),
    operation("write", end=END, key=KEY, kind="list stream", how="anew more"),
    operation("write_all", end=END),
    operation("expire", end=END, key=KEY, after_ms="0 500 900000"),
    operation("push", end=END, elements="1 2 5", how="new"),
    operation("push", end=END, elements="1 2 5", how="new same"),
)
FAULTS = st.one_of(
    operation("cut_line heal_line"),
    operation("lose_answer", after_calls="0 1 2 3", late_s="0 0.3 2"),
    operation("lose_answer", after_calls="0 1", late_s="0 0.3 2"),
    operation("kill", end=END, which=NODE),
    operation("start", end=END, which="all first last"),
    operation("crash", end=END, which=NODE),
    operation("partition_shop heal_shop second_link"),
    operation("dial_office", node="0 1"),
    operation("delay", seconds="0.005 0.05"),
    operation("forget", end=END, key=KEY),
)
RESTORES = st.one_of(
    operation("snapshot", end=END),
    operation("restore", end=END, what="snapshot empty", choice="continue fill"),
    operation("resume"),
)
UPDATES = operation("update", end=END, which="first last all")
WAITS = operation("wait", seconds="0 0.005 0.01 0.02 0.04 0.1 0.6 2")
BLANKS = {
    "end": END,
    "key": KEY,
    "kind": "list hash set zset stream",
    "soon": "0.1 0.15 0.2",
    "calls": "0 1",
    "what": "snapshot empty",
    "choice": "continue fill",
}


def scenarios(*texts: str) -> st.SearchStrategy[str]:
    """
    Draw operations that chance would seldom put together, and fill in their blanks.
    """
    blanks = {name: st.sampled_from(words.split()) for name, words in BLANKS.items()}
    return st.builds(
        str.format_map, st.sampled_from(texts), st.fixed_dictionaries(blanks)
    )


FAULT_SCENARIOS = scenarios(
    # A late request of a mirror arrives after newer writes.
    "lose_answer after_calls=0 late_s=2; write_all end={end}; wait seconds=0.6; "
    "write_all end={end}; wait seconds=2",
    # A late request of a queue arrives after newer pushes.
    "lose_answer after_calls={calls} late_s=2; push end={end} elements=2; "
    "wait seconds=0.6; push end={end} elements=2; wait seconds=2",
    # The source forgets a delete that the target has not seen.
    "write_all end={end}; wait seconds=0.6; forget end={end} key={key}; wait seconds=2",
    # A large value is deleted during its copy.
    "delay seconds=0.05; write end={end} key={key} kind={kind}; wait seconds={soon}; "
    "delete end={end} key={key}; wait seconds=0.6",
    # A large value is replaced during its copy.
    "delay seconds=0.05; write end={end} key={key} kind={kind}; wait seconds={soon}; "
    "write end={end} key={key} kind={kind}",
    # Both sides of a partition in the shop run the link.
    "partition_shop; wait seconds=2; write end=office key={key} kind=list; "
    "push end={end} elements=2; wait seconds=2; heal_shop",
)
RESTORE_SCENARIOS = scenarios(
    # An end loses writes that it has already sent.
    "snapshot end={end}; write_all end={end}; push end={end} elements=2; "
    "wait seconds=2; restore end={end} what={what} choice={choice}; wait seconds=2",
    # An end gets back elements that it has already sent.
    "cut_line; push end={end} elements=2; snapshot end={end}; heal_line; "
    "wait seconds=6; restore end={end} what=snapshot choice={choice}; wait seconds=2",
)


def histories(*kinds: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    """Draw rounds of writes with a fault, which often meets them under way."""
    faults = st.sampled_from(kinds).flatmap(lambda kind: kind)
    rounds = st.tuples(WRITES, WAITS, WRITES, WAITS, faults, WAITS).map("; ".join)
    pages = st.lists(operation("pages", end=END, items="2 4"), max_size=2)
    parts = st.builds(add, pages, st.lists(rounds, min_size=5, max_size=8))
    return parts.map("; ".join)
