"""Headers with conditions and options for a request, over HTTP."""

from __future__ import annotations

from typing import Any

from tests.support.web.fakes import ClientApiTestCase
from twisted_kvs.core.errors import ConditionFailed
from twisted_kvs.core.messages.options import NO_OPTIONS, ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import ANY_VALUE

PATH = "/kv-store/a"


class ConditionTests(ClientApiTestCase):
    """``If-Match`` and ``If-None-Match``: understood or refused, never ignored."""

    def expects(self, method: str, **headers: Any) -> Any:
        """Write with a condition; return the condition that the node got."""
        self.ask(method, PATH, "val=1", **headers)
        [write] = self.node.written
        self.assertEqual(self.node.options, NO_OPTIONS)
        return write.expects

    def test_if_match(self) -> None:
        """A PUT or DELETE may require one of several ETags, or any value."""
        for header, tags in [
            ('"9c1f0b7e"', ("9c1f0b7e",)),
            ('"a" ,\t"b","c,d"', ("a", "b", "c,d")),
            (['"a"', '"b"'], ("a", "b")),
            ('W/"a"', ("a",)),
            ('""', ("",)),
            ("*", ANY_VALUE),
        ]:
            for method in ["PUT", "DELETE"]:
                self.assertEqual(self.expects(method, if_match=header), tags)

    def test_no_value(self) -> None:
        """A PUT may require that the key has no value."""
        self.assertEqual(self.expects("PUT", if_none_match="*"), ())

    def test_no_condition(self) -> None:
        """A write without these headers has no condition."""
        for method in ["PUT", "DELETE"]:
            self.assertIsNone(self.expects(method))

    def test_reads(self) -> None:
        """A GET may have the ETags of the values that the client already has."""
        self.node.values["a"] = b"1"
        for header, tags in [('"a"', ("a",)), ('W/"a", "b"', ("a", "b"))]:
            self.assertEqual(self.ask("GET", PATH, if_none_match=header).status, 200)
            self.assertEqual(
                self.node.options, RequestOptions(read=ReadOptions(unless=tags))
            )

    def test_bad_etags(self) -> None:
        """An ETag needs its double quotes."""
        good = '"a"'
        for tag in [
            *("", "a", "'a'", '"a', '"a b"', 'w/"a"', "**"),
            *(f"{good} {good}", f"{good},", f"{good}, *"),
        ]:
            self.assert_refused(400, "PUT", PATH, "val=1", if_match=tag)
            self.assert_refused(400, "DELETE", PATH, if_match=tag)
            self.assert_refused(400, "GET", PATH, if_none_match=tag)
        self.assert_refused(400, "GET", PATH, if_none_match=b'"\xe4"')

    def test_unsupported_conditions(self) -> None:
        """A condition that the method does not support is refused."""
        self.assert_refused(400, "GET", PATH, if_match='"a"')
        self.assert_refused(400, "GET", PATH, if_match="*")
        self.assert_refused(400, "PUT", PATH, "val=1", if_none_match='"a"')
        self.assert_refused(400, "PUT", PATH, "val=1", if_none_match=["*", "*"])
        self.assert_refused(400, "DELETE", PATH, if_none_match="*")
        self.assert_refused(400, "DELETE", PATH, if_none_match='"a"')

    def test_two_conditions(self) -> None:
        """``If-Match`` and ``If-None-Match`` exclude each other."""
        for method in ["GET", "PUT", "DELETE"]:
            both = {"if_match": '"a"', "if_none_match": "*"}
            received = self.assert_refused(400, method, PATH, "val=1", **both)
            self.assertIn("exclude", received.json["msg"])

    def test_condition_failed(self) -> None:
        """A failed condition is a 412 without a code, like all errors of this path."""
        self.node.failure = ConditionFailed("the key has another value", at=0)
        received = self.ask("PUT", PATH, "val=1", if_match='"a"')
        self.assertEqual(received.status, 412)
        self.assert_error(received)


class OptionTests(ClientApiTestCase):
    """``KVS-Acks`` and ``Idempotency-Key``."""

    def test_options(self) -> None:
        """A write can wait for several replicas, and have an id."""
        longest = "!~" * 32
        for headers, options in [
            ({}, NO_OPTIONS),
            ({"kvs_acks": "1"}, NO_OPTIONS),
            ({"kvs_acks": "1000"}, RequestOptions(copies=1000)),
            ({"idempotency_key": "7"}, RequestOptions(id="7")),
            ({"idempotency_key": longest}, RequestOptions(id=longest)),
            (
                {"idempotency_key": "7", "kvs_acks": "2"},
                RequestOptions(copies=2, id="7"),
            ),
        ]:
            for method in ["PUT", "DELETE"]:
                self.ask(method, PATH, "val=1", **headers)
                self.assertEqual(self.node.options, options)

    def test_bad_numbers_of_replicas(self) -> None:
        """``KVS-Acks`` must be a number from 1 to 1000."""
        for acks in ["", "0", "1001", "9" * 5000, "-1", "+1", "1.0", "two", "2, 2"]:
            for method in ["PUT", "DELETE"]:
                self.assert_refused(400, method, PATH, "val=1", kvs_acks=acks)

    def test_time_to_live(self) -> None:
        """Only a PUT may have a time to live, in whole seconds."""
        for ttl in ["", "0", "1000000001", "9" * 5000, "-1", "1.5", "1m", "2, 2"]:
            self.assert_refused(400, "PUT", PATH, "val=1", kvs_ttl=ttl)
        self.assert_refused(400, "DELETE", PATH, kvs_ttl="60")
        self.ask("PUT", PATH, "val=1", kvs_ttl="60")
        self.assertEqual(self.node.written[0].ttl_s, 60)

    def test_bad_ids(self) -> None:
        """A request has one id of 1 to 64 visible ASCII characters."""
        for id_ in ["", "a b", "x" * 65, b"\xe4", "a\tb", ["a", "b"]]:
            for method in ["PUT", "DELETE"]:
                self.assert_refused(400, method, PATH, "val=1", idempotency_key=id_)
