"""
All limits and times of a node, with their units, in one immutable value.

Ranges and relations are checked on construction, so a running node has settings that
fit together.  Operators can change some of them by options; tests and simulations can
change all.
"""

from __future__ import annotations

from dataclasses import dataclass, fields

from .errors import BadConfiguration

MIB = 2**20


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """Limits and times of one node."""

    # What clients may send.
    value_bytes_max: int = 1 * MIB
    """UTF-8 bytes of a value.  An option, at most 16 MiB."""
    payload_bytes_max: int = 64 * 1024
    """Bytes of a causal payload in a request body."""
    payload_header_bytes_max: int = 8 * 1024
    """Bytes of a causal payload in a header or in the query string."""
    payload_header_sent_bytes_max: int = 4 * 1024
    """A longer payload is sent in the response body only, not in the header."""
    requests_in_flight_max: int = 1024
    """Requests of clients that are being answered: headers complete, answer not sent
    yet."""
    connections_max: int = 8192
    """Open connections of clients; lower if the process may not open as many files."""
    streams_max: int = 1000
    """Open streams of clients; they are not requests in flight."""
    body_bytes_in_flight_max: int = 256 * MIB
    """Bytes of request bodies in memory; clients and peers are counted separately."""

    # A client's request.
    request_s: float = 0.9
    """Deadline for answering a client; the promise to the client is one second."""
    redis_wait_s: float = 60.0
    """How long a Redis client waits for a busy primary or a slow disk."""
    handover_s: float = 0.6
    """How long a plain Redis command waits for a new primary; then it runs without."""
    failover_s: float = 7.0
    """How long a decision of a Redis client waits for a new primary: a silent one must
    be believed dead first, and a second member may have fallen silent later."""
    answer_reserve_s: float = 0.1
    """Reserved at the end of every deadline for the node's own answer."""
    connect_s: float = 0.15
    """Time limit for connecting to a peer on behalf of a client."""
    write_try_s: tuple[float, ...] = (0.4, 0.3)
    """Time limits of the first and the second try to forward a write."""
    read_try_s: float = 0.4
    """Time limit of each try to forward a read."""
    read_hedge_s: float = 0.2
    """A forwarded read without an answer after this time is also sent to the next
    replica."""
    long_read_s: float = 10.0
    """Time limit of a forwarded step that reads more than fits into a usual try."""
    causal_read_s: float = 0.5
    """How long a read waits for writes that its payload names and this node lacks."""
    staleness_wait_s: float = 0.5
    """How long a read asks other members if its client limits the staleness (R25)."""
    busy_wait_s: float = 0.02
    """Delay before retrying a peer that was busy with a delta in parts (R14)."""
    causal_read_spread_s: float = 0.1
    """After this time a waiting read asks all live replicas, not only the writers of
    what is missing."""
    put_wait_s: float = 0.1
    """How long a PUT waits for writes that its payload names, to tell 201 from 200."""
    push_ack_s: float = 0.05
    """How long a write waits until one other replica has it, too."""
    ask_tried_s: float = 0.15
    """How long a replica that gets a repeated write waits for what the replica has that
    got it first."""
    lost_dots_s: float = 1.5
    """For this long, reads do not wait again for writes that no peer could provide."""
    peer_skip_s: float = 1.0
    """For this long, a peer that failed is not asked on behalf of clients."""
    start_hold_s: float = 0.3
    """How long a node that has just started holds requests while it looks for a replica
    that serves."""

    # Gossip (R19).
    gossip_interval_s: float = 0.5
    gossip_jitter: float = 0.2
    """Random part of the interval between two rounds, in both directions."""
    gossip_connect_s: float = 1.0
    """Time limit for making a connection.  A client's request gives up earlier
    (``connect_s``), but the attempt goes on."""
    gossip_progress_s: float = 2.0
    """An exchange is aborted after this time without progress."""
    gossip_total_s: float = 30.0
    """Time limit of one request in an exchange.  Each part of a delta is a request of
    its own."""
    dead_after_s: float = 3.0
    """Silence after which a member is believed dead."""
    probe_after_s: float = 1.5
    """Silence after which a member is dialled out of turn."""
    suspect_dial_s: float = 2.0
    """Interval for dialling a member that is believed dead."""
    removed_dial_s: float = 86_400.0
    """How long a removed member is dialled that may not know of its removal; starts
    anew when this node restarts."""
    demotion_s: float = 30.0
    """How long a node that is no longer a replica goes on pulling."""
    probe_s: float = 0.45
    """Time limit of each step of ``update_view``; all together have ``request_s``.  All
    members are probed at once, the change is committed (in two thirds of the time
    left), and all are told at once."""

    # Deltas and pushes (R7, R8).
    delta_part_versions_max: int = 1000
    delta_part_bytes_max: int = 256 * 1024
    """Bytes of keys and values in one part; a single larger version is sent alone."""
    delta_part_dots_max: int = 20_000
    """Dots in one part of the list of a full join."""
    delta_sessions_max: int = 8
    """Deltas in parts that are being sent at the same time."""
    delta_session_idle_s: float = 10.0
    """A delta in parts is dropped if its next part is not requested within this
    time."""
    push_batch_versions_max: int = 500
    push_batch_bytes_max: int = 1 * MIB
    push_queue_versions_max: int = 5000
    push_queue_bytes_max: int = 16 * MIB
    """Per peer.  A queue over its limit is dropped, and a pull brings what was in
    it."""
    fold_versions: int = 500
    """Staged versions that one commit folds."""
    compact_interval_s: float = 2.0
    """Interval between two passes of compaction (R9 to R12)."""
    leaving_s: float = 30.0
    """For so long compaction waits for the last writes of a removed member."""
    lost_after_s: float = 30.0
    """A write that others name is given up if no member has had it for so long (R28).
    Longer than any message is on its way."""
    compact_versions: int = 100
    """Versions in one slice of compaction at most: one turn of the event loop, one
    commit."""
    compact_bytes: int = 1 * MIB
    """Bytes of keys and values in one slice; a single larger version is compacted
    alone."""
    compact_turn_s: float = 0.01
    """A slice that blocks the event loop for longer is followed by a smaller one."""
    compact_pause_s: float = 0.005
    """Pause between two slices."""
    graves_min: int = 20_000
    """The feed remembers at least so many deletions, and a tenth of the versions, after
    compaction (R26)."""
    writers_kept: int = 8
    """A merging value never folds so many of its latest writers (R34)."""
    retire_interval_s: float = 10.0
    """Least time between two generations of retired actors (R20)."""
    compact_held_s: float = 10.0
    """A member that has not reported for this long is shown as blocking compaction."""
    compact_held_told_s: float = 60.0
    """After this time the log names it, too."""
    commit_bytes_max: int = 64 * MIB
    """Bytes of versions that wait for the disk.  Above this, clients get 503."""
    full_disk_retry_s: float = 1.0
    """Interval at which a node with a full disk tries a commit."""

    spread: bool = False
    """Whether replicas forward requests to each other, so that all handle equally
    many."""
    redis_local: bool = False
    """Whether Redis commands without a condition run at the node that gets them, not
    at the replica that decides (R23)."""
    redis_scripts: bool = True
    """Whether Lua scripts may run at this node, and its clients may send them."""
    script_cpu_s: float = 0.25
    """CPU time of a Lua script and its commands, or of all scripts of a transaction.
    The node does nothing else meanwhile."""

    def __post_init__(self) -> None:
        """
        Check ranges and relations.

        :raises BadConfiguration: one line that names the field.
        """
        for field in fields(self):
            value = getattr(self, field.name)
            if isinstance(value, bool | tuple):
                continue
            if not value > 0 or value == float("inf"):
                raise BadConfiguration(
                    f"{field.name}: got {value}, expected a finite number above 0"
                )
        relations = {
            "value_bytes_max must be at most 16 MiB": self.value_bytes_max <= 16 * MIB,
            "gossip_jitter must be below 1": self.gossip_jitter < 1,
            "answer_reserve_s must be below request_s": (
                self.answer_reserve_s < self.request_s
            ),
            "request_s must be at most 0.9": self.request_s <= 0.9,
            "probe_after_s must be below dead_after_s": (
                self.probe_after_s < self.dead_after_s
            ),
            "read_hedge_s must be below read_try_s": self.read_hedge_s
            < self.read_try_s,
        }
        for rule, holds in relations.items():
            if not holds:
                raise BadConfiguration(rule)

    @property
    def body_bytes_max(self) -> int:
        """Limit for a client's request body: an escaped value and the other fields."""
        return 3 * self.value_bytes_max + 128 * 1024
