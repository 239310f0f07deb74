"""Prints the result of ``kvs import --check`` in one screen, or as JSON."""

from __future__ import annotations

from collections.abc import Iterator
from textwrap import fill

from twisted_kvs.core.settings import MIB

from . import node_rates
from .check import LARGE_ITEMS, Fit

SHOWN_MAX = 12
"""How many missing commands, reasons and libraries of functions are printed."""
_WIDTH, _LABEL = 88, 11


def as_fields(fit: Fit) -> dict[str, object]:
    """Return the result for ``--json``."""
    return {
        "fits": not fit.obstacles,
        "server": fit.version,
        "keys": fit.keys,
        "keys_looked_at": fit.sampled_keys,
        "missing_commands": dict(fit.missing) if fit.has_statistics else None,
        "missing_events": sorted(fit.missing_events),
        "left_out": fit.left_out,
        "writes_per_s": round(fit.writes_per_s),
        "commands_per_s": round(fit.commands_per_s),
        "unchecked_functions": sorted(fit.functions),
        "libraries": sorted(fit.libraries),
        "settings": fit.settings,
        "speed_settings": fit.speed_settings,
    }


def as_text(fit: Fit) -> str:
    """Return the result as text for a terminal."""
    rows = [
        fill(
            text,
            _WIDTH,
            initial_indent=label.ljust(_LABEL),
            subsequent_indent=" " * _LABEL,
            break_on_hyphens=False,
        )
        for label, text in _rows(fit)
    ]
    if fit.obstacles:
        verdict = f"It does not fit as it is: {'; '.join(fit.obstacles)}."
    else:
        verdict = "It fits" if fit.has_statistics else "Its data fits"
        verdict += ", unless its functions keep state." if fit.functions else "."
    return "\n".join([*rows, "", fill(verdict, _WIDTH), "", *_settings(fit)])


def _rows(fit: Fit) -> Iterator[tuple[str, str]]:
    size = f"{fit.memory_bytes / MIB:,.0f} MiB of memory"
    cluster = ", in cluster mode" if fit.is_cluster else ""
    yield "server", f"{fit.version}{cluster}; {fit.keys:,} keys, {size}"
    yield "commands", _commands(fit)
    if fit.missing_events:
        events = ", ".join(sorted(fit.missing_events))
        yield "events", f"no node sends these keyspace events: {events}"
    if fit.has_new_events:
        yield (
            "events",
            "the keyspace event new needs CONFIG SET notify-keyspace-events AKEn "
            "after each start of a node",
        )
    kinds = ", ".join(f"{count:,} {kind}" for kind, count in fit.kinds.most_common())
    is_sample = fit.sampled_keys < fit.keys * 0.99
    sample = f"a sample of {fit.sampled_keys:,}: " if is_sample else ""
    within_limits = "" if fit.left_out else "; none is beyond a limit"
    yield "keys", f"{sample}{kinds or 'none'}{within_limits}"
    for why, examples in list(fit.left_out.items())[:SHOWN_MAX]:
        more = fit.left_out_counts[why] - len(examples)
        others = f" and {more:,} more keys" if more > 0 else ""
        yield "left out", f"{', '.join(examples)}{others}: {why}"
    if fit.large:
        cost = f"over {LARGE_ITEMS:,} items; a command that uses all takes seconds"
        yield "large", f"{', '.join(fit.large)}: {cost}"
    if names := sorted(fit.functions):
        shown = ", ".join(names[:SHOWN_MAX]) + (", ..." if names[SHOWN_MAX:] else "")
        differs = (
            "unlike in Redis, a library's variables cannot keep closures or over 1 MiB"
        )
        yield "functions", f"{shown}: their code was not checked; {differs}"
    if fit.has_statistics:
        yield (
            "load",
            f"{fit.writes_per_s:,.0f} writes and {fit.commands_per_s:,.0f} commands a "
            f"second now, {fit.mean_commands_per_s:,.0f} commands on average; a node "
            f"takes about {node_rates.WRITES_PER_S:,} writes or "
            f"{node_rates.READS_PER_S:,} reads",
        )
    yield "libraries", ", ".join(sorted(fit.libraries)) or "none recognized"


def _commands(fit: Fit) -> str:
    if not fit.has_statistics:
        return "unknown: only a running server with INFO commandstats shows them"
    if not fit.missing:
        return "all that were used since its start exist here"
    shown = [f"{name} ({n:,})" for name, n in fit.missing.most_common(SHOWN_MAX)]
    more = len(fit.missing) - len(shown)
    others = f" and {more} more" if more else ""
    return f"missing here, with their calls: {', '.join(shown)}{others}"


def _settings(fit: Fit) -> Iterator[str]:
    if fit.settings:
        yield "Cap and policy:"
        yield from (f"  {line}" for line in fit.settings)
    else:
        yield "Cap and policy: no setting, since there is no maxmemory."
    if fit.speed_settings:
        yield "For faster writes, since the source also answers before it syncs:"
        yield from (f"  {line}" for line in fit.speed_settings)
