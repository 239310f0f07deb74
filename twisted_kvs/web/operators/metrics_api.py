"""
``GET /metrics``: the metrics of a node in Prometheus' text format.

Each scrape creates the metric families from the plain numbers that the node keeps.
Each node has a registry of its own: two nodes in one process share nothing.

Invariant: the values of labels are from a fixed set, or members and their sites.  Only
``backlog_metrics.py`` and the refused Redis commands have others, up to a limit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping

from attrs import define
from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.limits.admission import PortState
from twisted_kvs.metrics import CommitMetrics, Histogram, Traffic
from twisted_kvs.peers.sockets.certificates import Certificates
from twisted_kvs.requests.api import NodeApi
from twisted_kvs.requests.status.reports import Figures
from twisted_kvs.service.group_counts import GroupCounts
from twisted_kvs.service.turns import TurnProbe
from twisted_kvs.slots import WHOLE, SlotRange
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.api import Answer
from twisted_kvs.web.port.request import HttpRequest

from .group_metrics import OfGroup


@define(eq=False, repr=False, slots=False)
class NodeCollector(Collector):
    """Collects the metrics of one node."""

    _node: NodeApi
    _answers: Answers
    _port: PortState
    _traffic: tuple[Traffic, ...]
    _turns: TurnProbe
    _counts: GroupCounts
    _ready: Callable[[], bool]
    _dropped_lines: Callable[[], int]
    _certificates: Certificates | None = None

    def describe(self) -> Iterable[Metric]:
        """Return nothing: the registry calls this before the node has started."""
        return ()

    def collect(self) -> Iterator[Metric]:
        figures = self._node.reports.figures()
        yield from self._requests(figures)
        yield from self._queues(figures)
        yield from self._gossip(figures)
        yield from self._data(figures)
        yield from self._space(figures)
        yield from self._cluster(figures)
        yield from self._sites(figures)
        yield from self._compaction(figures)
        yield from self._commits(figures)
        yield GaugeMetricFamily(
            "kvs_reactor_turn_longest_seconds",
            "Longest time in the last minute for which the event loop was blocked, by "
            "its own work or by waiting for a CPU; probed every 0.05 s while busy.",
            self._turns.longest_s,
        )
        yield CounterMetricFamily(
            "kvs_log_lines_dropped",
            "Lines that were lost because the log was blocked or could not be written; "
            "group 0 also counts those of the launcher.",
            self._dropped_lines(),
        )
        if self._certificates is not None:
            yield GaugeMetricFamily(
                "kvs_certificate_expires_timestamp_seconds",
                "When the first certificate of this node's TLS chain expires, the CA "
                "included, in seconds since the epoch; 0 if it had when it was read.",
                self._certificates.expires(),
            )

    def _requests(self, figures: Figures) -> Iterator[Metric]:
        port = self._port
        total = CounterMetricFamily(
            "kvs_requests",
            "Requests answered; streams count when they end.",
            labels=["kind", "status"],
        )
        seconds = HistogramMetricFamily(
            "kvs_request_duration_seconds",
            "Time from the last byte of a request to its answer; without streams, and "
            "without requests that were refused because of overload or before their "
            "last byte.",
            labels=["kind"],
        )
        for kind, counted in port.requests.kinds.items():
            for status, count in sorted(counted.statuses.items()):
                total.add_metric([kind.value, str(status)], count)
            if counted.statuses:
                _add(seconds, [kind.value], counted.seconds)
        yield total
        yield seconds
        yield _labelled(
            CounterMetricFamily,
            "kvs_writes_refused",
            "Writes of this node's clients that were refused, on both ports.",
            "cause",
            port.refused_writes.counts,
        )
        refused = CounterMetricFamily(
            "kvs_redis_commands_refused",
            "Commands of this node's Redis clients that were refused.",
            labels=["command", "cause"],
        )
        for one in port.refused_commands.refusals():
            refused.add_metric([one.command, one.cause], one.count)
        yield refused
        budgets = {"clients": port.clients, "peers": port.peers}
        yield _labelled(
            GaugeMetricFamily,
            "kvs_requests_in_flight",
            "Requests whose headers have arrived and which are not answered yet.",
            "asker",
            {asker: budget.requests.used for asker, budget in budgets.items()},
        )
        yield GaugeMetricFamily(
            "kvs_connections",
            "Open connections to this node's port.",
            port.connection_limit.taken,
        )
        yield GaugeMetricFamily(
            "kvs_streams", "Streams that are open to clients.", port.streams.used
        )
        yield GaugeMetricFamily(
            "kvs_bulk_loads", "Bulk loads in progress.", port.loads.requests.used
        )
        yield CounterMetricFamily(
            "kvs_watch_lines", "Lines sent to readers of the feed.", figures.watch_lines
        )
        yield CounterMetricFamily(
            "kvs_watch_resets",
            "Readers that had to discard their copy, new ones included.",
            figures.watch_resets,
        )
        yield GaugeMetricFamily(
            "kvs_watch_lag_seconds",
            "How long ago the slowest reader had received everything.",
            figures.watch_lag_s,
        )

    def _queues(self, figures: Figures) -> Iterator[Metric]:
        yield GaugeMetricFamily(
            "kvs_blocked_clients",
            "Clients of this node that wait in a blocking command, such as BRPOP.",
            len(self._node.blocked),
        )
        yield CounterMetricFamily(
            "kvs_restored_elements",
            "Popped elements that this node has put back, because their delivery was "
            "not confirmed; each may be handed out twice.",
            figures.restored_elements,
        )

    def _gossip(self, figures: Figures) -> Iterator[Metric]:
        traffic = self._traffic
        yield _labelled(
            CounterMetricFamily,
            "kvs_exchanges",
            "Gossip exchanges that this node has started, by outcome.",
            "outcome",
            figures.exchanges,
        )
        yield CounterMetricFamily(
            "kvs_peer_sent_bytes",
            "Bytes sent to other nodes, compressed, without HTTP headers.",
            sum(one.sent for one in traffic),
        )
        yield CounterMetricFamily(
            "kvs_peer_received_bytes",
            "Bytes received from other nodes, compressed, without HTTP headers.",
            sum(one.received for one in traffic),
        )
        yield _labelled(
            CounterMetricFamily,
            "kvs_versions_applied",
            "Versions received from other nodes and applied: pushed right after the "
            "write, or fetched later in a delta.",
            "by",
            figures.versions_applied,
        )
        yield CounterMetricFamily(
            "kvs_pulls",
            "Deltas that this node has requested outside regular gossip, to fetch "
            "missing versions at once.",
            figures.pulls,
        )
        yield CounterMetricFamily(
            "kvs_causal_fetches",
            "Requests that waited for writes that their client had seen and this node "
            "had not received.",
            figures.causal_fetches,
        )

    def _data(self, figures: Figures) -> Iterator[Metric]:
        yield GaugeMetricFamily(
            "kvs_keys",
            "Stored versions: one for each key, plus concurrent versions, overwritten "
            "ones that are not removed yet, deletions that are not compacted yet, and "
            "the rows of long lists and streams.",
            figures.store.versions,
        )
        yield GaugeMetricFamily(
            "kvs_store_bytes",
            "Size of the store on disk; for a store in memory, of its keys and values.",
            figures.store.size_bytes,
        )
        yield CounterMetricFamily(
            "kvs_stale_answers",
            "Answers about a key that may be stale, marked with KVS-Stale.",
            self._answers.stale,
        )
        yield CounterMetricFamily(
            "kvs_conflicts",
            "Writes that were concurrent with another one of the same key, so that the "
            "timestamp decides which is shown; without those in large deltas.",
            figures.store.commits.conflicts,
        )
        yield from _early_answers(figures.store.commits)
        yield CounterMetricFamily(
            "kvs_hash_mismatches",
            "Times that a peer had received the same writes but had different data: a "
            "broken disk or a bug; see the log.",
            figures.hash_mismatches,
        )
        yield GaugeMetricFamily(
            "kvs_damaged_values",
            "Stored values that the disk has changed, as far as they were read since "
            "the start; see the log.",
            figures.store.damaged_values,
        )
        yield GaugeMetricFamily(
            "kvs_disk_full",
            "1 while the disk is full and this node takes no new data.",
            figures.store.disk_full,
        )

    def _space(self, figures: Figures) -> Iterator[Metric]:
        store, settings = figures.store, self._node.settings
        yield GaugeMetricFamily(
            "kvs_data_bytes",
            "Size of the keys and values that clients can read.",
            store.data_bytes,
        )
        yield _labelled(
            GaugeMetricFamily,
            "kvs_data_max_bytes",
            "The cap on kvs_data_bytes, or 0; with groups, the share of a group.",
            "policy",
            {settings.eviction_policy: settings.data_bytes_max or 0},
        )
        yield GaugeMetricFamily(
            "kvs_tombstone_bytes",
            "Size of the deletions and evictions that are not compacted yet, about.",
            store.usage.tombstones,
        )
        yield CounterMetricFamily(
            "kvs_evicted_keys", "Keys that this node has evicted.", store.evicted_keys
        )
        yield CounterMetricFamily(
            "kvs_outdated_writes_dropped",
            "Writes of a partition that this node has dropped, because the other side "
            "had evicted more keys than it could remember.",
            store.dropped_writes,
        )
        yield GaugeMetricFamily(
            "kvs_cap_reached", "1 while the cap makes writes fail.", store.at_cap
        )
        yield GaugeMetricFamily(
            "kvs_cap_mismatches",
            "Members with another cap or eviction policy than this node.",
            figures.cap_mismatches,
        )
        yield GaugeMetricFamily(
            "kvs_key_pattern_mismatches",
            "Members with other key patterns than this node.",
            figures.key_pattern_mismatches,
        )
        yield GaugeMetricFamily(
            "kvs_majority_keys_waiting",
            "1 while commands for the keys of KVS_MAJORITY_KEYS wait at this node.",
            figures.majority_keys_wait,
        )
        yield GaugeMetricFamily(
            "kvs_libraries_at_risk",
            "Queue libraries that this node has seen without their key patterns.",
            figures.libraries_at_risk,
        )
        free, total = store.disk or (0, 0)
        yield GaugeMetricFamily(
            "kvs_disk_free_bytes", "Free space on the disk of the store.", free
        )
        yield GaugeMetricFamily(
            "kvs_disk_bytes", "Size of the disk; 0 for a store in memory.", total
        )
        yield GaugeMetricFamily(
            "kvs_store_growth_bytes_per_second",
            "Growth of the store's files in the last hour; 0 if they have not grown.",
            figures.growth_bytes_per_s,
        )

    def _cluster(self, figures: Figures) -> Iterator[Metric]:
        node = self._node
        members = node.members.view.members or {node.me}
        yield GaugeMetricFamily("kvs_members", "Members of the cluster.", len(members))
        yield GaugeMetricFamily(
            "kvs_auth_file_mismatches",
            "Members whose auth file has other secrets than this one, or is missing.",
            figures.auth_file_mismatches,
        )
        yield GaugeMetricFamily(
            "kvs_members_alive",
            "Members of the cluster that this node believes alive, itself included.",
            len(node.members.alive() & members),
        )
        yield GaugeMetricFamily(
            "kvs_groups", "Groups of this machine.", self._counts.slot_range.groups
        )
        yield GaugeMetricFamily(
            "kvs_group_count_mismatches",
            "Members that are silent because they have another number of groups.",
            len(self._counts.others),
        )
        role = "replica" if node.members.is_replica else "proxy"
        yield _labelled(
            GaugeMetricFamily,
            "kvs_role",
            "1 for the current role of this node, 0 for the other.",
            "role",
            {name: name == role for name in ("replica", "proxy")},
        )
        yield _labelled(
            GaugeMetricFamily,
            "kvs_standing",
            "1 for the current standing of this node, 0 for the others: lagging "
            "(catching up, forwards requests), provisional (answers may be stale) or "
            "serving.",
            "standing",
            {one.name.lower(): one is figures.standing for one in Standing},
        )
        yield GaugeMetricFamily(
            "kvs_ready",
            "1 while this node is ready for clients, as /health/ready says.",
            self._ready(),
        )
        yield GaugeMetricFamily(
            "kvs_has_primary",
            "1 while this node is or reaches a primary; with sites, that of its site.",
            figures.has_primary,
        )
        yield _labelled(
            GaugeMetricFamily,
            "kvs_replication_lag_seconds",
            "Age of the oldest write of this node that a replica has not confirmed.",
            "peer",
            figures.lags_s,
        )
        yield _labelled(
            GaugeMetricFamily,
            "kvs_clock_ahead_seconds",
            "How far the wall clock of a member is ahead of this node's, about.",
            "peer",
            figures.clocks_ahead_s,
        )

    def _sites(self, figures: Figures) -> Iterator[Metric]:
        yield _labelled(
            GaugeMetricFamily,
            "kvs_round_trip_seconds",
            "The shortest recent round trip to a member.",
            "peer",
            figures.round_trips_s,
        )
        yield _labelled(
            GaugeMetricFamily,
            "kvs_peer_undiallable",
            "1 for a live member to which this node cannot connect.",
            "peer",
            figures.undiallable,
        )
        yield _labelled(
            GaugeMetricFamily,
            "kvs_site",
            "1 for the site of this node.",
            "site",
            {figures.site: 1} if figures.site else {},
        )
        peers = GaugeMetricFamily(
            "kvs_peer_site", "1 for the site of a member.", labels=["peer", "site"]
        )
        primaries = GaugeMetricFamily(
            "kvs_site_primary",
            "1 for the primary of a site, as this node sees it.",
            labels=["site", "primary"],
        )
        for family, pairs in (
            (peers, figures.peer_sites),
            (primaries, figures.site_primaries),
        ):
            for pair in pairs.items():
                family.add_metric(pair, 1)
            yield family

    def _compaction(self, figures: Figures) -> Iterator[Metric]:
        yield CounterMetricFamily(
            "kvs_compacted_keys",
            "Keys that compaction has changed: it dropped metadata, or worked on a "
            "deletion.",
            figures.compacted_keys,
        )
        yield CounterMetricFamily(
            "kvs_seals",
            "Deletions that this node has prepared for removal from all replicas.",
            figures.seals,
        )
        yield CounterMetricFamily(
            "kvs_doubted_merges",
            "Versions of counters and collections of which increments or members may "
            "have been ignored; see the log.",
            figures.doubted_merges,
        )
        # The second one is its first name, which dashboards may still use.
        for name in "kvs_compaction_blocked_seconds", "kvs_compaction_held_up_seconds":
            yield _labelled(
                GaugeMetricFamily,
                name,
                "How long a member has blocked compaction by not confirming writes, or "
                "0; deleted keys keep using space meanwhile.",
                "peer",
                figures.compaction_blocked_s,
            )
        yield GaugeMetricFamily(
            "kvs_compaction_waiting_bytes",
            "Size of what is stored only because compaction has not removed it, about.",
            figures.compaction_waiting_bytes,
        )
        yield GaugeMetricFamily(
            "kvs_missing_writers",
            "Writers with missing writes that later writes depend on; blocks "
            "compaction; see the log.",
            figures.missing_writers,
        )
        yield CounterMetricFamily(
            "kvs_lost_writes",
            "Writes that this node has given up, because no member had them any more; "
            "see the log.",
            figures.lost_writes,
        )

    def _commits(self, figures: Figures) -> Iterator[Metric]:
        metrics = figures.store.commits
        for name, what, histogram in (
            ("kvs_commit_versions", "Versions stored by a commit.", metrics.versions),
            (
                "kvs_commit_duration_seconds",
                "Time that the store takes to make a commit durable.",
                metrics.seconds,
            ),
        ):
            family = HistogramMetricFamily(name, what, labels=[])
            _add(family, [], histogram)
            yield family


class MetricsApi:
    """Answers with the metrics of a node and its process."""

    def __init__(self, *own: Collector, slot_range: SlotRange = WHOLE) -> None:
        """:param slot_range: with groups, every sample has the label ``group``."""
        self._registry = CollectorRegistry()
        collectors = [*own, ProcessCollector(registry=None)]
        if slot_range.groups > 1:
            collectors = [OfGroup(collectors, slot_range.number)]
        for one in collectors:
            self._registry.register(one)

    def answer(self, request: HttpRequest) -> Answer:
        """Return all metrics, in the format that the client accepts."""
        accepted = request.headers.get(b"accept", b"").decode("latin-1")
        write, content_type = _form(accepted)
        return Answer(200, write(self._registry), content_type=content_type)


def _form(accepted: str) -> tuple[Callable[[CollectorRegistry], bytes], str]:
    """Return the encoder for an ``Accept`` header, and its content type."""
    try:
        return choose_encoder(accepted)
    except (TypeError, ValueError):
        # It raises for a version such as "abc"; the client gets the default format.
        return choose_encoder("")


def _labelled(
    kind: type[GaugeMetricFamily | CounterMetricFamily],
    name: str,
    what: str,
    label: str,
    values: Mapping[str, float | bool],
) -> Metric:
    family = kind(name, what, labels=[label])
    for one, value in values.items():
        family.add_metric([one], float(value))
    return family


def _add(
    family: HistogramMetricFamily, labels: list[str], histogram: Histogram
) -> None:
    buckets = [
        (floatToGoString(bound), count) for bound, count in histogram.cumulative()
    ]
    family.add_metric(labels, buckets=buckets, sum_value=histogram.total)


def _early_answers(commits: CommitMetrics) -> Iterator[Metric]:
    yield CounterMetricFamily(
        "kvs_early_answers",
        "Batches of Redis writes that were answered before their commit.",
        commits.early_answers,
    )
    fallbacks = CounterMetricFamily(
        "kvs_early_fallbacks",
        "Those that have waited for their commit in spite of KVS_REDIS_COMMIT_MS.",
        labels=["reason"],
    )
    for reason, count in commits.fallbacks.items():
        fallbacks.add_metric([reason], count)
    yield fallbacks
    yield CounterMetricFamily(
        "kvs_early_losses",
        "Times that this node has closed its Redis connections, because a failover has "
        "left out writes that were answered before their commit.",
        commits.early_losses,
    )
