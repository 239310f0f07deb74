"""What the tests of mirrors share: values to write, and ways to watch a link."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import ensureDeferred

from tests.support.links.chain import ChainCase, Cluster
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.ends.store import LinkStore

COUNT = 3000
"""The fields of a large hash."""


def write_each_type(end: Cluster, prefix: str, items: int) -> None:
    """Write a value of each type; the collections have so many items."""
    numbers = range(1, items + 1)
    end("SET", f"{prefix}text", "tea", "EX", 1000)
    end("SET", prefix.encode() + b"\xff\x00 %41", b"\xfe\x00")
    end("SET", prefix + "x" * 195, "near the longest name of HTTP")
    end("INCRBY", f"{prefix}counter", 7)
    end("PFADD", f"{prefix}visitors", "ann", "bob")
    end("HSET", f"{prefix}hash", *[word for n in numbers for word in (f"f{n}", n)])
    end("SADD", f"{prefix}set", b"\xff", *numbers)
    end(
        "ZADD",
        f"{prefix}zset",
        "inf",
        "top",
        *[w for n in numbers for w in (n, f"m{n}")],
    )
    end("RPUSH", f"{prefix}list", *numbers)
    end("EXPIRE", f"{prefix}list", 500)
    script = "for n = 1, ARGV[1] do redis.call('XADD', KEYS[1], n .. '-1', 'n', n) end"
    end("EVAL", script, 1, f"{prefix}stream", items)
    end("XDEL", f"{prefix}stream", f"{items}-1")
    end("XGROUP", "CREATE", f"{prefix}empty", "g", "$", "MKSTREAM")


def write_many(end: Cluster, prefix: str, count: int) -> None:
    """Write so many small keys."""
    for at in range(0, count, 400):
        numbers = range(at, min(at + 400, count))
        end("MSET", *[word for n in numbers for word in (f"{prefix}{n:05}", n)])


def fill_hash(end: Cluster, key: str, count: int = COUNT, content: str = "") -> None:
    """Write a hash that compresses badly."""
    for at in range(0, count, 1000):
        numbers = range(at, min(at + 1000, count))
        fields = [(f"f{n}", content or f"{n**7 % 10**18:x}") for n in numbers]
        end("HSET", key, *[word for field in fields for word in field])


class LineCase(ChainCase):
    """Tests that count what the line carries."""

    def carried(self) -> int:
        """Return the bytes of all bodies so far, apart from those of reports."""
        return sum(
            line.bytes_down
            + sum(
                len(gzip_messages.encode(c)) for c in line.calls if hasattr(c, "rule")
            )
            for line in self.chain.lines.values()
        )

    def calls_of(self, kind: type) -> list[Any]:
        lines = self.chain.lines.values()
        return [call for line in lines for call in line.calls if isinstance(call, kind)]

    def forget_calls(self) -> None:
        for line in self.chain.lines.values():
            line.calls.clear()


class CheckCase(LineCase):
    """Tests that change a mirror behind the back of its link."""

    def tamper(self, end: Cluster, *words: str | bytes | int) -> Any:
        """Run a command with the rights of the link."""
        command = [w if isinstance(w, bytes) else str(w).encode() for w in words]
        running = LinkStore(end.nodes()[0]).run((0, command))
        return self.chain.machines.wait(ensureDeferred(running), limit_s=5)

    def restart_link(self) -> int:
        """Let a new link become live; return how many keys it has repaired."""
        self.chain.stop_link(self.shop.nodes()[0])
        self.advance(2)
        return sum(rule.repaired for rule in self.chain.reach("live").rules)
