"""Draws histories for ``FleetPlay`` and ``HarshFleetPlay``."""

from __future__ import annotations

from hypothesis import strategies as st

from . import harsh_strategies as harsh
from .harsh_strategies import joined, maybe
from .strategies import END, FAULTS, WAITS, WRITES, operation

KINDS = "pull push send receive"
_FEED = operation("feed", kind="KIND", count="1 2 5")
_ADD = operation("add", kind="KIND", name="plain own")
_CHANGES = st.one_of(
    _ADD,
    _ADD,
    operation("drop", kind="KIND"),
    joined(operation("drop", kind="KIND"), "wait seconds=6"),
    operation("pry", kind="pull push send"),
    operation("pause go_on go_on"),
    operation("new_file", kinds="none KIND pull+push+send+receive"),
)
_AFTERMATH = st.one_of(
    _FEED,
    WRITES,
    operation("scribble", kind="pull push"),
    operation("choose", end=END),
    operation("keep", whose=END),
)
_PAUSES = operation("wait", seconds="0 0.1 0.6 2 4 6")
_LATE = operation("lose_answer", after_calls="0 1 2", late_s="0 2 9 20")
_RENAME = joined(_ADD, "wait seconds=6")
_RETURN = joined(
    operation("drop", kind="KIND") | operation("new_file", kinds="none"),
    "wait seconds=6; scribble kind=pull; scribble kind=push",
    _ADD | operation("new_file", kinds="KIND"),
    "wait seconds=6",
)
_SNAPSHOT = operation("snapshot", end="office")
_RESTORE = operation(
    "restore", end="office", what="snapshot snapshot empty", choice="continue"
)


def _of_a_lane(history: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    """Replace ``KIND`` by one kind, so that the operations meet the same rule."""
    kinds = st.sampled_from(KINDS.split())
    return st.builds(str.replace, history, st.just("KIND"), kinds)


def _some(
    part: st.SearchStrategy[str], least: int, most: int
) -> st.SearchStrategy[str]:
    return st.lists(part, min_size=least, max_size=most).map("; ".join)


def _lane(faults: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    """Draw the life of one rule; a change often meets a batch and a fault."""
    one_round = joined(
        maybe(faults), _FEED, WAITS, maybe(faults), _CHANGES, _PAUSES, _AFTERMATH
    )
    return _of_a_lane(joined(_ADD, _PAUSES, _some(one_round, 2, 4)))


_SPLITS = st.sampled_from(
    [
        "second_link",
        "partition_shop",
        "heal_shop",
        "cut_line; wait seconds=0.6",
        "heal_line",
        "kill end=shop which=primary",
        "kill end=office which=primary",
    ]
)
_SCENARIOS = st.one_of(
    # A batch is on its way while its queue is renamed twice.
    joined(_ADD, "wait seconds=6", _LATE, _FEED, WAITS, _some(_RENAME, 2, 3)),
    # A mirror is dropped just after a choice, and a client writes under its prefix.
    joined(
        _ADD,
        _FEED,
        "wait seconds=6",
        _RETURN,
        operation("choose", end=END),
        maybe(st.just("cut_line")),
        _RETURN,
    ),
)
CHANGES = _some(_lane(FAULTS | _LATE) | _of_a_lane(_SCENARIOS), 1, 2)
REPLICAS = joined(maybe(_SPLITS), _lane(_SPLITS | _SPLITS | _LATE))
RESTORES = _of_a_lane(
    joined(
        maybe(joined(_ADD, _FEED, _PAUSES)),
        maybe(joined("cut_line", _FEED)),
        _SNAPSHOT,
        "heal_line",
        _some(joined(_CHANGES, _PAUSES, _FEED, _PAUSES, maybe(FAULTS)), 1, 3),
        _RESTORE,
        _some(joined(_PAUSES, _CHANGES | _AFTERMATH, maybe(FAULTS)), 0, 3),
        "wait seconds=6",
        operation("keep", whose=END),
    )
)
_LARGE = operation("feed", kind="KIND", count="1 2", kb="20 60")
_QUOTA = operation("quota", kb="0 1 50")
SLOW_LINES = _of_a_lane(
    joined(
        operation("line", kbit="64 128", proxy=harsh.PROXY),
        _ADD,
        "wait seconds=6",
        _some(
            joined(
                _LARGE, maybe(WRITES), _CHANGES | _QUOTA, harsh.WAITS, harsh.TROUBLE
            ),
            1,
            3,
        ),
        _AFTERMATH,
    )
)
IMPORTS = _of_a_lane(
    joined(
        _some(joined(_ADD | _CHANGES, _FEED, _PAUSES), 1, 2),
        maybe(joined("cut_line", _FEED)),
        "backup end=office; heal_line",
        _some(joined(_CHANGES, _PAUSES, _FEED, _PAUSES), 0, 2),
        maybe(joined("wipe end=office", harsh.WAITS)),
        operation("load", end="office", how="plain", line_s="0 0.5"),
        _PAUSES,
        operation("keep", whose=END),
    )
)
_MOVE = operation("move", to="office new new dead copy new+dead copy+new")
_WIPE = "backup end=office; wipe end=office; wait seconds=10; load end=office how=plain"
ROUTES = _of_a_lane(
    _some(
        joined(
            _MOVE,
            maybe(WRITES),
            harsh.WAITS,
            maybe(st.one_of(_CHANGES, _QUOTA, st.sampled_from(["retire", _WIPE]))),
            maybe(joined(harsh.FAULTS | _SPLITS, harsh.WAITS)),
            maybe(st.just("retire")),
        ),
        1,
        3,
    )
)
