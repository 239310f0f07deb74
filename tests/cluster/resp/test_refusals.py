"""An operator finds the commands that Redis clients could not run."""

from __future__ import annotations

from twisted.logger import capturedLogs, formatEvent

from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.limits.refused_commands import CODES_MAX, NAMES_MAX


class RefusalTests(OneNodeCase):
    """Refused commands are counted by name, and logged once."""

    def info(self, *sections: str) -> dict[str, str]:
        """Return the fields of INFO."""
        text = self.ask("INFO", *sections)
        assert isinstance(text, bytes), text
        lines = text.decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def counts(self) -> dict[tuple[str, str], int]:
        """Return the refusals by command and cause."""
        refusals = self.port_of().state.refused_commands.refusals()
        return {(one.command, one.cause): one.count for one in refusals}

    def test_info(self) -> None:
        """INFO has the formats of Redis, and tells refusals from failures."""
        self.ask("SET", "k", "v")
        for command in "SWAPDB g 1 2 a", "swapdb g", "LPUSH k a", "CLIENT PAUSE 1":
            self.ask(*command.split())
        form = "calls={1},usec=0,usec_per_call=0.00,rejected_calls={0},failed_calls={1}"
        self.assertEqual(
            self.info("commandstats", "errorstats"),
            {
                "cmdstat_client|pause": form.format(1, 0),
                "cmdstat_swapdb": form.format(2, 0),
                "cmdstat_lpush": form.format(0, 1),
                "errorstat_ERR": "count=3",
                "errorstat_WRONGTYPE": "count=1",
            },
        )
        self.assertEqual(self.info()["total_error_replies"], "4")
        self.assertNotIn("cmdstat_swapdb", self.info())

    def test_logged_once(self) -> None:
        """The log has one line for a name, with the reason and without arguments."""
        with capturedLogs() as events:
            for _ in range(3):
                self.ask("JSON.SET", "secret", "$", "secret")
                self.ask("RESTORE", "secret", 0, "secret")
        unknown, restore = map(formatEvent, events)
        self.assertRegex(unknown, "json.set of .*: unknown command;")
        self.assertIn("kvs import --follow redis://HOST", restore)
        self.assertNotIn("secret", unknown + restore)

    def test_handshake_of_redis_py(self) -> None:
        """The probe of redis-py gets an error, as from Redis, but causes no warning."""
        with capturedLogs() as events:
            self.ask("CLIENT", "MAINT_NOTIFICATIONS", "ON")
        self.assertEqual((events, self.counts()), ([], {}))
        self.assertEqual(self.info()["total_error_replies"], "1")

    def test_transactions_and_limits(self) -> None:
        """A command counts under its own name, also in a transaction."""
        for command in "MULTI", "CONFIG SET save 1", "EXEC", "MULTI", "DUMP a", "EXEC":
            self.ask(*command.split())
        self.ask("SETRANGE", "k", 2**28, "x")
        self.assertEqual(
            self.counts(),
            {
                ("config|set", "unsupported"): 1,
                ("dump", "unsupported"): 1,
                ("setrange", "too_large"): 1,
            },
        )

    def test_names_are_limited(self) -> None:
        """Odd names and too many count as one; those of Redis still have their own."""
        odd: tuple[str | bytes, ...] = "<b>", "a\r\nb:c", "x" * 100, b"\xff", ""
        for name in *odd, *[f"made.up{n}" for n in range(NAMES_MAX + 2)], "SWAPDB":
            self.ask(name)
        counts = self.counts()
        self.assertEqual(counts["other", "unsupported"], len(odd) + 2)
        self.assertEqual(counts["swapdb", "unsupported"], 1)
        self.assertEqual(len(counts), NAMES_MAX + 2)

    def test_codes_are_limited(self) -> None:
        """Errors with too many codes count as ERR."""
        self.ask("SWAPDB")
        for n in range(CODES_MAX + 1):
            self.ask("EVAL", "return redis.error_reply(ARGV[1])", 0, f"E{n} text")
        codes = self.info("errorstats")
        self.assertEqual((len(codes), codes["errorstat_ERR"]), (CODES_MAX, "count=3"))
