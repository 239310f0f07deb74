"""SORT; ``test_redis_oracle`` compares its options with a real Redis."""

from __future__ import annotations

from tests.support.resp.redis_case import OneNodeCase


class SortTests(OneNodeCase):
    """Lists, sets and sorted sets can be sorted."""

    def test_other_keys(self) -> None:
        """BY and GET read strings and fields; a missing weight is the lowest."""
        self.assert_replies(
            ("SADD ids 1 2 10", 3),
            ("MSET age:1 30 age:2 4", "OK"),
            ("HSET user:2 name ann", 1),
            ("SORT ids", [b"1", b"2", b"10"]),
            ("SORT_RO ids ALPHA DESC", [b"2", b"10", b"1"]),
            ("SORT ids BY age:* ALPHA", [b"10", b"1", b"2"]),
            ("SORT ids BY age:* LIMIT 0 2 GET user:*->name", [None, b"ann"]),
        )

    def test_store(self) -> None:
        """The result replaces any value, also its own source; an empty one deletes."""
        self.ask("RPUSH", "k", *range(3000, 0, -1))
        self.assert_replies(
            ("EXPIRE k 100", 1),
            ("SORT k STORE k", 3000),
            ("LRANGE k 2998 -1", [b"2999", b"3000"]),
            ("TTL k", -1),
            ("COMMAND GETKEYS SORT k STORE a GET STORE ALPHA", [b"k", b"a"]),
            ("SORT missing STORE k", 0),
            ("EXISTS k", 0),
        )

    def test_a_long_element(self) -> None:
        """A pattern that gives too long a name finds no key."""
        self.ask("RPUSH", "long", "x" * 5000)
        self.assert_replies(("SORT long BY w_* GET w_*", [None]))

    def test_errors(self) -> None:
        """A SORT that fails stores nothing."""
        self.assert_replies(("ZADD z 1 a", 1), ("SET k text", "OK"))
        for command, text in (
            ("SORT z STORE k", "can't be converted into double"),
            ("SORT_RO z ALPHA STORE k", "syntax error"),
            ("SORT k STORE k", "WRONGTYPE"),
        ):
            self.assert_refused(self.ask(*command.split()), text)
        self.assert_replies(("GET k", b"text"))
