"""Other databases, and names of any bytes, over HTTP."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from typing import Any
from urllib.parse import quote

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import ensureDeferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.web.backup_case import JSON, NAMES, ODD, PROXY, REPLICA, BackupCase
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.errors import Forbidden
from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.messages.listings import listed_names, parse_watch_options
from twisted_kvs.web.messages.names import fields_of, key_in_path

ALL = [*ODD, b" ", b"a/b", b"a/\xff", b"\xfe/x", "ä".encode()]


def name_of(state: dict[str, Any]) -> bytes:
    """Return the name in an answer."""
    return state["key"].encode() if "key" in state else b64decode(state["key_base64"])


class DoorTests(SynchronousTestCase):
    """From a name to a stored key, and back."""

    @given(st.integers(0, 15), NAMES)
    def test_there_and_back(self, db: int, name: bytes) -> None:
        """A path names the key of a Redis client, and an answer says the same name."""
        key = key_in_path(f"/{quote(name)}".encode(), b"/", b"db=%d" % db)
        self.assertEqual(key, stored_key(db, name))
        fields = fields_of(key)
        found = fields["key"].encode() if "key" in fields else fields["key_base64"]
        self.assertEqual((fields.get("db", 0), found), (db, name))

    def test_tokens(self) -> None:
        """A prefix holds for the name, in every database."""
        token = AccessToken("ann", frozenset({"read"}), "ä/", 0)
        for name in listed_names(b"db=3&prefix=%C3%A4/%FF&key=%C3%A4/"):
            token.check_key(name)
        for query in (b"db=3", b"db=0&prefix=%C3", b"db=0&key=%03%C3%A4/"):
            self.assertRaises(Forbidden, token.check_key, *listed_names(query))


class DatabaseTests(BackupCase):
    """The same names are in databases 0 and 3."""

    def setUp(self) -> None:
        self.begin()
        self.redis = self.connect(REPLICA)
        for db in (0, 3):
            self.redis.ask("SELECT", str(db))
            self.redis.ask("MSET", *[x for name in ALL for x in (name, f"in {db}")])
        self.cluster.advance(0.1)

    def get(self, path: str, at: int = PROXY) -> dict[str, Any]:
        """Return the body of an answer."""
        return dict(self.http(at, "GET", path).json)

    def post(self, path: str, **fields: object) -> dict[str, Any]:
        """Send JSON; return the body of the answer."""
        body = json.dumps(fields).encode()
        return dict(self.http(PROXY, "POST", path, body, content_type=JSON).json)

    def test_one_key(self) -> None:
        """HTTP and Redis clients read each other's values."""
        for name in ALL:
            path = f"{quote(name)}?db=3"
            self.assertEqual(self.http(PROXY, "GET", f"/v1/raw/{path}").body, b"in 3")
            self.http(PROXY, "PUT", f"/v1/raw/{path}", b"new", content_type="a/b")
            # A plain HTTP write may be answered before the primary has it.
            self.cluster.advance(0.1)
            self.assertEqual(self.redis.ask("GET", name), b"new")
            self.assertEqual(len(self.get(f"/v1/versions/{path}")["versions"]), 1)
            [state] = self.get(f"/v1/keys?db=0&key={quote(name)}")["keys"]
            self.assertEqual((name_of(state), state["value"]), (name, "in 0"))
        missing = self.get("/v1/raw/%FF?db=9")["msg"]
        self.assertEqual(missing, r"no such key: '\xff' in database 9")

    def test_lists(self) -> None:
        """Pages of any size have each name once."""
        for db, limit in [(0, 1), (0, 4), (0, 100), (3, 2)]:
            names: list[bytes] = []
            after: str | None = ""
            while after is not None:
                page = self.get(f"/v1/keys?db={db}&limit={limit}&after={after}")
                self.assertLessEqual(len(page["keys"]), limit)
                names += map(name_of, page["keys"])
                after = page["next"]
            self.assertCountEqual(names, ALL)
        for db in (0, 3):
            page = self.get(f"/v1/keys?db={db}&delimiter=/")
            self.assertEqual(
                (page["prefixes"], page["prefixes_base64"]), (["a/"], ["/i8="])
            )
            page = self.get(f"/v1/keys?db={db}&prefix=a/")
            self.assertCountEqual(map(name_of, page["keys"]), [b"a/b", b"a/\xff"])

    def test_without_db(self) -> None:
        """Only the keys of HTTP are there."""
        keys = [state["key"] for state in self.get("/v1/keys")["keys"]]
        self.assertEqual(keys, [" ", "a/b", "k", "ä"])
        self.assertEqual(list(self.exported(PROXY, "")), keys)

    def test_feed(self) -> None:
        """The feed has the names of one database, and then their changes at once."""
        for at, db in [(REPLICA, 0), (PROXY, 0), (PROXY, 3)]:
            found = self.exported(at, f"db={db}").values()
            self.assertCountEqual(map(name_of, found), ALL)
            watch_options, _, _ = parse_watch_options(b"db=%d&since=now" % db)
            opening = Answers(self.node(at)).watch(
                watch_options, EMPTY_PAYLOAD, ends=False
            )
            pieces = self.cluster.wait(opening).pieces
            self.cluster.wait(ensureDeferred(pieces.next()))
            for name in (b"\0", b"k"):
                waiting = ensureDeferred(pieces.next())
                self.cluster.advance(0.5)
                for number in (5, db):
                    self.redis.ask("SELECT", str(number))
                    self.redis.ask("SET", name, f"in {number}")
                self.cluster.advance(1)
                piece = self.successResultOf(waiting) or b""
                line, _ = map(json.loads, piece.splitlines())
                self.assertEqual((name_of(line), line["value"]), (name, f"in {db}"))
            pieces.close()

    def test_batches_and_commands(self) -> None:
        """``/v1/batch`` and ``/v1/commands`` write in any database."""
        odd = b64encode(b"\xfd").decode()
        writes = [
            {"db": 3, "key": "", "deleted": True},
            {"db": 3, "key_base64": odd, "value": 1},
        ]
        self.assertEqual(self.post("/v1/batch", writes=writes)["result"], "success")
        commands = [["INCR", {"base64": odd}], ["EXISTS", ""], ["GET", "k"]]
        ran = self.post("/v1/commands", db=3, commands=commands, if_match={"\0": "*"})
        self.assertEqual(ran["results"], [2, 0, "in 3"])
        failed = self.post("/v1/commands", db=3, commands=commands, if_match={"": "*"})
        self.assertIn("'' in database 3", failed["msg"])

    def test_paths_without_databases(self) -> None:
        """``/kv-store/`` ignores ``db``, unless that names another database."""
        form = {"content_type": JSON}
        for number, query in enumerate(("db=0", "db=prod", "db", "db=16", "db=")):
            path, body = f"/kv-store/new?{query}", b'{"val": %d}' % number
            self.assertEqual(self.http(PROXY, "PUT", path, body, **form).status, 201)
            self.assertEqual(self.get(path)["value"], number)
            self.assertEqual(self.get("/kv-store/new")["value"], number)
            self.assertEqual(self.http(PROXY, "DELETE", path).status, 200)
        for query in "db=1", "db=15", "db=03", "db=%33", "db=0&db=3", "a=b&db=3&c":
            for method in "GET", "PUT", "DELETE":
                answer = self.http(PROXY, method, f"/kv-store/k?{query}")
                self.assertEqual(answer.status, 400, query)
                self.assertIn("only paths under /v1/", answer.json["msg"])

    def test_bad_requests(self) -> None:
        """Each error names its cause."""
        checkpoint = json.loads(self.export(REPLICA, "").splitlines()[-1])["checkpoint"]
        for path, words in (
            ("/v1/raw/k?db=16", "from 0 to 15"),
            ("/v1/raw/k?db", "from 0 to 15"),
            ("/v1/raw/k?db=1&db=2", "twice"),
            ("/v1/raw/%03k", "control characters"),
            (f"/v1/raw/{'k' * 4097}?db=0", "the limit is 4096"),
            ("/v1/keys?prefix=%03", "control characters"),
            ("/v1/keys?db=3&after=a/b", "next of an earlier page"),
            ("/v1/keys?db=3&delimiter=%FF", "ASCII"),
            ("/v1/keys?db=3&causal_payload=%FF", "causal_payload"),
            ("/v1/watch?db=3&since=%FF", "checkpoint"),
            (f"/v1/watch?db=3&since={checkpoint}", "'' in database 3"),
        ):
            self.assertIn(words, self.get(path)["msg"])
