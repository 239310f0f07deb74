"""Client-side caching (R51)."""

from __future__ import annotations

from functools import partial

from twisted.internet.defer import succeed
from twisted.internet.task import deferLater

from tests.support.resp.redis_case import OneNodeCase, RedisCase
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import decode_header, encode_token
from twisted_kvs.core.messages.results import Replied, WriteOutcome
from twisted_kvs.resp.subscriptions import tracking
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient as Line

SECRET = b"s" * 32
ALL = "everything"


def dropped(line: Line) -> list[str]:
    """Return the keys of the invalidations that have come since last asked."""
    names = []
    for push in line.received():
        assert isinstance(push, list) and push[-2].endswith(b"invalidate"), push
        names += [ALL] if push[-1] is None else [name.decode() for name in push[-1]]
    return sorted(names)


class TrackingCase(RedisCase):
    """Has clients that track."""

    def track(self, at: int, options: str = "", *reads: str) -> Line:
        """Return a RESP3 client that has turned tracking on, and run these commands."""
        line = self.connect(at)
        line.ask("HELLO", 3)
        self.assertEqual(line.ask("CLIENT", "TRACKING", "ON", *options.split()), "OK")
        for command in reads:
            line.ask(*command.split())
        return line

    def assert_dropped(self, line: Line, *names: str, seconds: float = 0.1) -> None:
        """Check what a client has been told to drop after some time."""
        self.cluster.advance(seconds)
        self.assertEqual(dropped(line), list(names))


class ModeTests(TrackingCase, OneNodeCase):
    """The options mean what they do in Redis."""

    def test_once_for_each_read(self) -> None:
        """A client hears of the next change of a key that it has read, only."""
        self.ask("MSET", "a", 0, "b", 0)
        line = self.track(0, "", "GET a", "HGET h f", "WATCH b")
        self.assert_dropped(line)
        for expected in ["a", "h"], []:
            self.ask("MSET", "a", 1, "b", 1)
            self.ask("HSET", "h", "f", len(expected))
            self.assert_dropped(line, *expected)

    def test_own_writes(self) -> None:
        """The invalidation follows the reply to a write at once."""
        line = self.track(0, "", "GET a")
        line.send("SET", "a", 1)
        self.cluster.advance(1, until=lambda: b"+OK\r\n>2" in line.transport.value())
        self.assertEqual(line.received(), ["OK", [b"invalidate", [b"a"]]])
        self.assertEqual(line.ask("GET", "a"), b"1")
        self.assert_dropped(line)

    def test_own_flush(self) -> None:
        """The invalidation follows the reply to a flush at once, too."""
        self.patch(tracking.Tracking, "_apply_batch", lambda *_: succeed(None))
        self.start(1)  # A new node, so that its feed has the patch and reports nothing.
        for *before, last in ["FLUSHALL"], ["MULTI", "GET b", "FLUSHDB", "EXEC"]:
            line = self.track(0, "", "GET a", *before)
            line.send(last)
            self.cluster.advance(0.1)
            self.assertEqual(line.received()[1:], [[b"invalidate", None]])

    def test_scripts(self) -> None:
        """The keys that a script reads are tracked, also if it does not name them."""
        line = self.track(0)
        script = "redis.call('publish', 'news', 1) return redis.call('exists', 'a')"
        self.assertEqual(line.ask("EVAL", script, 1, "b"), 0)
        self.ask("MSET", "a", 1, "b", 1)
        self.assert_dropped(line, "a")

    def test_opting(self) -> None:
        """CLIENT CACHING holds for one command or transaction, as rueidis needs."""
        reads = "MULTI", "PTTL a", "GET a", "EXEC", "GET b"
        opted_in = self.track(0, "OPTIN", "GET c", "CLIENT CACHING YES", *reads)
        opted_out = self.track(0, "OPTOUT", "CLIENT CACHING NO")
        opted_out.write(b"GET a\r\nGET b\r\n")
        self.cluster.advance(0.1)
        opted_out.received()
        self.ask("MSET", "a", 1, "b", 1, "c", 1)
        self.assert_dropped(opted_in, "a")
        self.assert_dropped(opted_out, "b")

    def test_broadcast(self) -> None:
        """BCAST reports each change under its prefixes, in any database."""
        line = self.track(0, "BCAST PREFIX a: PREFIX b:")
        for database in 0, 3:
            self.ask("SELECT", database)
            self.ask("MSET", "a:1", 1, "b:1", 1, "c:1", 1)
            self.assert_dropped(line, "a:1", "b:1")

    def test_a_broken_redirection(self) -> None:
        """A RESP3 client learns that its invalidations reach no connection."""
        other = self.connect()
        number = other.ask("CLIENT", "ID")
        line = self.track(0, f"REDIRECT {number}", "GET a")
        other.hang_up()
        self.ask("SET", "a", 1)
        self.assertEqual(line.answer(), [b"tracking-redir-broken", number])
        self.assertEqual(line.ask("CLIENT", "GETREDIR"), number)
        self.assertEqual(
            line.ask("CLIENT", "TRACKINGINFO"),
            {
                b"flags": [b"on", b"broken_redirect"],
                b"redirect": number,
                b"prefixes": [],
            },
        )

    def test_errors(self) -> None:
        """Options that contradict each other are refused."""
        for words, error in (
            ("CACHING YES", "only when the client is in tracking mode"),
            ("TRACKING MAYBE", "syntax error"),
            ("TRACKING ON PREFIX", "syntax error"),
            ("TRACKING ON REDIRECT 99", "does not exist"),
            ("TRACKING ON PREFIX a", "requires BCAST"),
            ("TRACKING ON BCAST OPTIN", "not compatible with BCAST"),
            ("TRACKING ON OPTIN OPTOUT", "can't use both"),
            ("TRACKING ON BCAST PREFIX a PREFIX ab", "Prefix 'a' overlaps"),
            ("TRACKING ON BCAST" + " PREFIX a" * 101, "the limit is 100 prefixes"),
        ):
            self.assert_refused(self.ask("CLIENT", *words.split()), error)
        ask = self.track(0, "OPTIN").ask
        self.assert_refused(ask("CLIENT", "TRACKING", "ON", "BCAST"), "can't switch")
        self.assert_refused(ask("CLIENT", "TRACKING", "ON", "OPTOUT"), "can't switch")
        self.assert_refused(ask("CLIENT", "CACHING", "NO"), "in OPTOUT mode")
        ask("MULTI")
        self.assert_refused(ask("CLIENT", "CACHING", "YES"), "before MULTI")

    def test_the_limit(self) -> None:
        """Beyond the memory limit, the oldest key is invalidated."""
        self.patch(tracking, "TRACKED_BYTES_MAX", 2 * (tracking.KEY_BYTES + 1))
        line = self.track(0, "", "GET a", "GET b")
        self.assertEqual(self.track(0).ask("GET", "c"), None)
        self.assert_dropped(line, "a")

    def test_the_end(self) -> None:
        """OFF, RESET and a closed connection leave no key tracked, and no feed open."""
        lines = [self.track(0, "", "GET a") for _ in range(3)]
        lines[0].ask("CLIENT", "TRACKING", "OFF")
        lines[1].ask("RESET")
        lines[2].hang_up()
        self.assertFalse(self.port_of().shared.tracking.readers)
        self.assertFalse(self.node(0).requests.reading.watches.readers)


class AccessTests(TrackingCase, OneNodeCase):
    """A token hears only of its keys."""

    options = {"decode": partial(decode_header, secrets=[SECRET])}

    def log_in(self, name: str, prefix: str, seconds: float = 3600) -> Line:
        """Return a RESP3 client with a new token."""
        expires_s = self.cluster.wall_us(self.names[0]) / 1e6 + seconds
        token = AccessToken(name, frozenset({"read", "write"}), prefix, expires_s)
        line = self.connect()
        line.ask("HELLO", 3, "AUTH", "default", encode_token(token, SECRET))
        return line

    def test_broadcast(self) -> None:
        """BCAST stays within the prefix, and ends with the token."""
        line, writer = self.log_in("shop", "cart/", 2), self.log_in("other", "")
        turn_on = partial(line.ask, "CLIENT", "TRACKING", "ON", "BCAST")
        self.assert_refused(turn_on("PREFIX", "c"), "NOPERM")
        self.assert_refused(turn_on("REDIRECT", 1), "NOPERM")
        self.assert_refused(turn_on("REDIRECT", 3), "NOPERM")
        self.assertEqual(turn_on(), "OK")
        writer.ask("MSET", "cart/1", 1, "secret", 1)
        self.assert_dropped(line, "cart/1", seconds=3)
        writer.ask("SET", "cart/1", 2)
        self.assert_dropped(line)
        self.assertTrue(line.closed)

    def redirect(self, prefix: str) -> Line:
        """Return a RESP2 subscriber that gets the invalidation of ``cart/1``."""
        target, line = self.log_in("shop", prefix), self.log_in("shop", "cart/")
        number = target.ask("CLIENT", "ID")
        target.ask("HELLO", 2)
        channel = b"__redis__:invalidate"
        self.assertEqual(target.ask("SUBSCRIBE", channel), [b"subscribe", channel, 1])
        line.ask("CLIENT", "TRACKING", "ON", "REDIRECT", str(number))
        line.ask("GET", "cart/1")
        self.log_in("other", "").ask("SET", "cart/1", 1)
        return target

    def test_redirect(self) -> None:
        """A token with a prefix may subscribe to invalidations."""
        self.assert_dropped(self.redirect("cart/"), "cart/1")

    def test_redirect_to_another_prefix(self) -> None:
        """A connection that must not see the key's name drops all keys."""
        self.assert_dropped(self.redirect("blog/"), ALL)

    def test_another_token(self) -> None:
        """A client drops its cache when it changes its token."""
        line = self.log_in("shop", "cart/")
        line.ask("CLIENT", "TRACKING", "ON")
        line.ask("GET", "cart/1")
        token = AccessToken("blog", frozenset({"read"}), "blog/", 2.0**32)
        line.send("AUTH", encode_token(token, SECRET))
        self.cluster.advance(0.1)
        self.assertCountEqual(line.received(), [[b"invalidate", None], "OK"])


class ClusterTests(TrackingCase):
    """Three replicas, of which node 0 is the primary, and a proxy."""

    def setUp(self) -> None:
        self.injector = self.start(4, k=3).injector
        self.cluster.advance(2)
        self.ask = self.connect(0).ask

    def tearDown(self) -> None:
        """Leave no request of a feed under way, for the garbage collector to end."""
        for port in self.ports.values():
            for client in port.shared.clients.values():
                client.stop_tracking()
        self.cluster.advance(1)

    def test_all_changes_at_all_nodes(self) -> None:
        """Writes, expiries and flushes reach every client; nothing else does."""
        self.ask("SET", "kept", 1)
        for change in "SET k 1 PX 2000", "PING", "SADD k a", "FLUSHALL":
            self.cluster.advance(0.1)
            lines = [self.track(at, "", "EXISTS k kept") for at in range(4)]
            self.ask(*change.split())
            self.cluster.advance({"PING": 9}.get(change, 0.2))
            expected = ["everything"] if change == "FLUSHALL" else ["k"]
            self.assertEqual(list(map(dropped, lines)), [expected] * 4, change)
            for line in lines:
                line.hang_up()

    def test_frappe(self) -> None:
        """With REDIRECT and NOLOOP, a subscriber hears of all writes but its SET."""
        for at in range(4):
            listener, ask = self.connect(at), self.connect(at).ask
            number = str(listener.ask("CLIENT", "ID"))
            listener.ask("SUBSCRIBE", "__redis__:invalidate")
            ask("CLIENT", "TRACKING", "ON", "REDIRECT", number, "NOLOOP")
            for _ in range(2):
                ask("SET", "k", "own")
                ask("GET", "k")
                self.assert_dropped(listener)
            self.ask("SET", "k", "other")
            self.assert_dropped(listener, "k")

    def test_a_change_before_the_reply(self) -> None:
        """An invalidation follows a late reply with the older value."""
        line, steps = self.track(1), self.port_of(1).shared.session.steps
        outcomes, clock = steps.outcomes, self.node(1).runtime.clock

        def late(result: Replied | WriteOutcome) -> object:
            return deferLater(clock, 0.2, outcomes, result)

        self.patch(steps, "outcomes", late)
        line.send("GET", "k")
        self.cluster.advance(0.1)
        self.ask("SET", "k", 1)
        self.cluster.advance(0.2)
        self.assertEqual(line.received(), [None, [b"invalidate", [b"k"]]])

    def test_a_primary_behind_the_feed(self) -> None:
        """A read sees what the feed has passed, though the primary lacks it yet."""
        self.patch(self.node(1).replication.pushes, "speculate", lambda _: None)
        line = self.track(3, "", "GET other")
        self.injector.slow(0, 300)
        self.client().put(self.names[1], "k", "new")
        self.cluster.advance(0.05)
        self.assertEqual(line.ask("GET", "k"), b"new")

    def test_a_lost_replica(self) -> None:
        """An isolated proxy invalidates all keys, and then each one that it shows."""
        line = self.track(3, "", "GET k")
        self.injector.partition(0b1000)
        self.assert_dropped(line, ALL, seconds=2 * tracking.CHECK_S)
        line.send("GET", "k")
        self.cluster.advance(5)
        self.assertEqual(line.received()[1:], [[b"invalidate", [b"k"]]])

    def test_a_full_replica_hears_of_changes(self) -> None:
        """Its feed then comes from a replica with room."""
        line = self.track(1, "", "GET k")
        self.injector.full(1, True)
        self.ask("SET", "k", 1)
        self.assert_dropped(line, "k", seconds=tracking.CHECK_S)

    def test_a_feed_that_is_behind(self) -> None:
        """A node whose feed lacks what its clients read invalidates all keys."""
        self.patch(self.node(1).replication.standing, "stand_ins", list)
        line = self.track(1, "", "GET k")
        self.injector.full(1, True)
        self.ask("SET", "k", 1)
        self.assertEqual(self.connect(1).ask("GET", "k"), b"1")
        self.assert_dropped(line, ALL, seconds=2 * tracking.CHECK_S)

    def test_a_merge(self) -> None:
        """After a partition, a client hears of the changes on the other side."""
        self.injector.partition(0b0010)
        self.cluster.advance(6)
        self.ask("SADD", "s", "a")
        line = self.track(1, "", "SADD s c", "SMEMBERS s")
        self.assert_dropped(line)
        self.injector.heal()
        self.assert_dropped(line, "s", seconds=5)


class PastTests(TrackingCase):
    """A replica has a write, but lacks an earlier one of a node that is cut off."""

    def test_later_writes_name_the_whole_past(self) -> None:
        """The position of the feed is no causal payload."""
        self.start(3, 3)
        self.cluster.advance(2)
        line, client = self.track(0), self.client()
        self.simulation.injector.partition(0b100)
        client.put(self.names[2], "first", 1)
        client.put(self.names[0], "second", 2)
        self.cluster.advance(1)
        line.send("GET", "k")
        self.cluster.advance(2)
        past = self.port_of(0).shared.session.past.payload
        self.assertEqual(past.vector, self.node(0).replica.durable.clock)
