"""
Derives the large limits of a node from the memory that it has.

One limit cannot suit all nodes.  ``MULTI``, 100 ``RENAME`` of 8 MB values and ``EXEC``
hold 800 MB.  A node with 8 GiB runs that, and programs rely on it.  In a container of
1 GiB the kernel might kill the node, so there the transaction must be refused.

Each limit has a value for three sizes of memory, and is linear between them.  It is no
fixed fraction of the memory: an idle node takes 85 MiB, and the largest value must pass
every limit at every size.  The limits do not add up to the memory, because no workload
reaches all of them at once, and because some count bytes that are copied a few times.

No limit here changes which messages of peers are valid.  A node that lacks the room for
a push or a preloaded value gets the write by a pull, whose parts are small.

``service/memory_size.py`` finds the memory, and ``Settings`` carries the limits.
``tests/worst/test_small_memory.py`` loads real nodes with the least memory.
"""

from __future__ import annotations

from dataclasses import dataclass

from .keys.link_rules import MESSAGE_BYTES_MAX
from .values import STORED_BYTES_MAX, VALUE_BYTES_MAX

MIB = 2**20
LEAST_BYTES, MEDIUM_BYTES, PLENTY_BYTES = 256 * MIB, 1024 * MIB, 4096 * MIB
"""The three sizes.  The limits do not fall below the first or grow above the last."""
LAUNCHER_BYTES = 64 * MIB
"""The memory of the process that starts those of the groups."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryLimits:
    """
    The limits of one process of a node.

    >>> limits = MemoryLimits.of(1024 * MIB)
    >>> limits.step_bytes // MIB, limits.script_bytes // MIB
    (192, 128)
    """

    total_bytes: int
    """The memory of the machine or container."""
    process_bytes: int
    """This process's share of it."""

    # The ports.
    connections: int
    """Open connections of clients; each has up to 80 KiB that no other limit counts."""
    bodies_bytes: int
    """Request bodies and Redis commands; clients, peers and shops count separately."""
    several_bodies_bytes: int
    """The same if more than one is large.  A node that forwards and replicates a value
    has about four copies of it, so a small node takes the largest bodies one by one."""
    command_bytes: int
    """One Redis command with any number of keys, such as MSET."""
    headers_bytes: int
    """The incomplete headers of all HTTP requests."""
    answers_bytes: int
    """The unread answers of all clients.  Up to 64 KiB per connection, which Twisted
    buffers without pausing its producer, are not counted."""
    replies_bytes: int
    """The same with the long replies that are still on their way to a connection."""
    shop_answers_bytes: int
    """The unread answers of all shops."""
    uploads_bytes: int
    """The uploads of shops that head office joins at once."""

    # Steps: Redis commands, transactions and scripts.
    reply_bytes: int
    """What one step copies or returns."""
    step_bytes: int
    """The estimated memory of one long step's keys and changes."""
    script_bytes: int
    """The Lua interpreter of one long step."""
    short_script_bytes: int
    """The interpreter of short steps; a script that needs more becomes a long step."""
    former_bytes: int
    """The former siblings that a long step's snapshot keeps; above this, the step
    begins again."""
    long_steps_bytes: int
    """The changes, replies, interpreters and snapshots of all long steps.  Above this,
    a step waits for an older one."""

    # Writes on their way to the disk and to peers.
    commit_bytes: int
    """The versions that wait for the disk."""
    push_queue_bytes: int
    """The versions that wait to be pushed; the queues of all peers share them."""
    preloaded_bytes: int
    """The large values that peers have sent ahead of their pushes."""

    # Caches.
    summaries_bytes: int
    """The summaries of large collections; above this, unused ones are dropped."""
    cache_percent: int
    """The size of each other cache, relative to its full size."""

    @classmethod
    def of(cls, total_bytes: int, groups: int = 1) -> MemoryLimits:
        """Return the limits for each of the groups' processes, which share memory."""
        launcher_bytes = LAUNCHER_BYTES if groups > 1 else 0
        process_bytes = max(total_bytes - launcher_bytes, 0) // groups

        def scaled(least: int, medium: int, plenty: int) -> int:
            size = min(max(process_bytes, LEAST_BYTES), PLENTY_BYTES)
            if size <= MEDIUM_BYTES:
                fraction = (size - LEAST_BYTES) / (MEDIUM_BYTES - LEAST_BYTES)
                return round(least + fraction * (medium - least))
            fraction = (size - MEDIUM_BYTES) / (PLENTY_BYTES - MEDIUM_BYTES)
            return round(medium + fraction * (plenty - medium))

        limits = cls(
            total_bytes=total_bytes,
            process_bytes=process_bytes,
            connections=scaled(1024, 4096, 8192),
            bodies_bytes=scaled(34, 96, 256) * MIB,
            several_bodies_bytes=scaled(17, 96, 256) * MIB,
            command_bytes=scaled(32, 64, 64) * MIB,
            headers_bytes=scaled(4, 32, 32) * MIB,
            answers_bytes=scaled(33, 64, 64) * MIB,
            replies_bytes=scaled(20, 128, 1024) * MIB,
            shop_answers_bytes=scaled(34, 96, 128) * MIB,
            uploads_bytes=scaled(32, 64, 64) * MIB,
            reply_bytes=scaled(17, 64, 128) * MIB,
            step_bytes=scaled(34, 192, 1024) * MIB,
            script_bytes=scaled(32, 128, 512) * MIB,
            short_script_bytes=scaled(8, 32, 32) * MIB,
            former_bytes=scaled(17, 64, 256) * MIB,
            long_steps_bytes=scaled(48, 320, 2560) * MIB,
            commit_bytes=scaled(33, 64, 64) * MIB,
            push_queue_bytes=scaled(17, 64, 64) * MIB,
            preloaded_bytes=scaled(17, 65, 65) * MIB,
            summaries_bytes=scaled(16, 64, 256) * MIB,
            cache_percent=scaled(25, 100, 100),
        )
        limits._check()
        return limits

    def _check(self) -> None:
        # The largest value can be written, read and replicated.
        for limit in (
            *(self.command_bytes, self.step_bytes, self.commit_bytes),
            *(self.reply_bytes, self.replies_bytes, self.former_bytes),
            *(self.push_queue_bytes, self.preloaded_bytes),
        ):
            assert limit > STORED_BYTES_MAX
        # What is admitted alone fits alone, also when a peer forwards it.  Otherwise
        # its sender would be told for ever to try again.
        assert self.bodies_bytes > self.command_bytes >= 2 * VALUE_BYTES_MAX
        assert self.commit_bytes >= self.command_bytes
        # The same holds for the largest message of a link.
        assert min(self.uploads_bytes, self.shop_answers_bytes) >= MESSAGE_BYTES_MAX
        assert self.bodies_bytes >= MESSAGE_BYTES_MAX
        # One unread value is less than half, at which subscribers are disconnected.
        assert self.answers_bytes > 2 * VALUE_BYTES_MAX
        assert self.short_script_bytes <= self.script_bytes < self.long_steps_bytes
        assert self.step_bytes < self.long_steps_bytes
        assert self.long_steps_bytes < max(self.process_bytes, LEAST_BYTES) * 2 // 3

    @property
    def cause(self) -> str:
        """The words after a limit in a refusal; empty if more memory would not help."""
        if self.process_bytes >= PLENTY_BYTES:
            return ""
        return f", since this node has {self.process_bytes // MIB} MiB of memory"

    def cache(self, full_size: int) -> int:
        """Return the size of a cache, given its size in a node with much memory."""
        return -(-full_size * self.cache_percent // 100)


LEAST, MEDIUM = MemoryLimits.of(LEAST_BYTES), MemoryLimits.of(MEDIUM_BYTES)
"""The columns of the table in ``docs/reference/limits.md``, with ``PLENTY``."""
PLENTY = MemoryLimits.of(PLENTY_BYTES)
"""The highest limits.  Simulated nodes have them, whatever the real machine has."""
