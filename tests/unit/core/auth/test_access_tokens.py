"""Access tokens: what is accepted, and from whom."""

from __future__ import annotations

import hashlib
import hmac
import json
from base64 import urlsafe_b64encode
from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.auth.access_tokens import RIGHTS, AccessToken, token_id
from twisted_kvs.core.auth.auth_secrets import SECRETS_MAX, parse_auth_file
from twisted_kvs.core.auth.client_tokens import decode_token, encode_token
from twisted_kvs.core.errors import BadConfiguration, Forbidden, Unauthorized

SECRET, OTHER = b"s" * 32, b"o" * 32
CART = AccessToken("cart", frozenset({"read", "write"}), "cart/", 2e9)
HEADER = {"alg": "HS256", "typ": "JWT"}
CLAIMS = {"sub": "cart", "scope": "read write", "prefix": "cart/", "exp": 2_000_000_000}
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=5,
)


def sign(*parts: bytes, secret: bytes = SECRET) -> bytes:
    """Sign parts as RFC 7515 says, without the code under test."""
    encoded = [urlsafe_b64encode(part).rstrip(b"=") for part in parts]
    digest = hmac.new(secret, b".".join(encoded), hashlib.sha256).digest()
    return b".".join([*encoded, urlsafe_b64encode(digest).rstrip(b"=")])


def issue(header: Any = HEADER, **claims: Any) -> bytes:
    """Issue a token as other libraries do; a claim that is None is left out."""
    given = {name: x for name, x in {**CLAIMS, **claims}.items() if x is not None}
    return sign(json.dumps(header).encode(), json.dumps(given).encode())


class TokenTests(SynchronousTestCase):
    """Tokens, as issued and as verified."""

    def refused(self, text: bytes, *secrets: bytes) -> str:
        """Return why a token is refused."""
        return str(
            self.assertRaises(Unauthorized, decode_token, text, secrets or (SECRET,))
        )

    @given(
        st.builds(
            AccessToken,
            st.from_regex(r"[A-Za-z0-9._@-]{1,64}", fullmatch=True),
            st.frozensets(st.sampled_from(RIGHTS), min_size=1),
            st.text(max_size=250),
            st.integers(0, 2**40).map(float),
        )
    )
    def test_round_trip(self, token: AccessToken) -> None:
        """Every node reads the same from a token, whichever line signed it."""
        text = encode_token(token, SECRET).encode()
        self.assertEqual(decode_token(text, [OTHER, SECRET]), token)
        self.refused(text, OTHER)
        self.assertRaises(Unauthorized, decode_token, text, [])

    def test_json_web_token(self) -> None:
        """A token that another library has issued is accepted."""
        self.assertEqual(decode_token(issue(), [SECRET]), CART)
        self.assertEqual(decode_token(issue({"alg": "HS256"}), [SECRET]), CART)
        self.assertEqual(decode_token(issue(iat=1.5e9), [SECRET]), CART)
        named = issue({**HEADER, "kid": "2026"})
        self.assertEqual(decode_token(named, [OTHER, SECRET]), CART)

    def test_restrictions(self) -> None:
        """A token with a restriction that this version does not know is refused."""
        for text in (
            issue(nbf=1_900_000_000),
            issue(aud="other"),
            issue({**HEADER, "jku": "other"}),
            issue(scope="read list"),
            issue(scope=""),
            issue(prefix=None),
            issue(exp=None),
            issue(sub="a\nb"),
            issue(sub="a\n"),
        ):
            self.assertIn("signed, but invalid", self.refused(text))
        for header in {**HEADER, "crit": ["b64"]}, {"alg": "none"}, {"alg": "HS512"}:
            self.assertIn("signed it with HS256", self.refused(issue(header)))

    def test_a_revoked_token_has_no_other_text(self) -> None:
        text = encode_token(CART, SECRET).encode()
        revoked = {token_id(CART.name, text)}
        endings = [bytes([byte]) for byte in range(256)]
        others = [start + end for start in (text, text[:-1]) for end in endings]
        for other in *others, text + b"==":
            self.assertRaises(Unauthorized, decode_token, other, [SECRET], revoked)

    def test_a_secret_may_look_like_a_public_key(self) -> None:
        for secret in b"ssh-rsa" + SECRET, b'{"kty":"oct","k":"%b"}' % SECRET:
            text = encode_token(CART, secret).encode()
            self.assertEqual(decode_token(text, [secret]), CART)

    @given(st.data())
    def test_changed(self, data: st.DataObject) -> None:
        """A token of which any byte was changed is refused."""
        text = bytearray(encode_token(CART, SECRET).encode())
        at = data.draw(st.integers(0, len(text) - 1))
        text[at] = data.draw(st.integers(0, 255).filter(lambda byte: byte != text[at]))
        self.assertIn("no line", self.refused(bytes(text)))

    @given(st.binary(max_size=100))
    @example(b"..")
    @example(b"\xff.\xff.\xff")
    def test_any_text(self, text: bytes) -> None:
        """Any text that is not signed is refused, and nothing else happens."""
        self.refused(text)

    @given(
        st.one_of(
            st.builds(sign, st.binary(), st.binary()),
            st.lists(st.binary(), max_size=4).map(lambda parts: sign(*parts)),
            st.builds(lambda x: sign(json.dumps(x).encode(), b"{}"), JSON),
            st.builds(issue, st.just(HEADER) | JSON, **dict.fromkeys(CLAIMS, JSON)),
            st.builds(issue, exp=JSON),
            st.builds(
                lambda cut, text: sign(json.dumps(HEADER).encode(), text[:cut] + text),
                st.integers(0, 90),
                st.just(json.dumps(CLAIMS).encode()),
            ),
        )
    )
    @example(sign(b'{"alg":"HS256"}', b'{"sub":' + b"[" * 2900))
    def test_any_signed_content(self, text: bytes) -> None:
        """Whatever is signed is accepted as a whole token, or refused."""
        try:
            token = decode_token(text, [SECRET])
        except Unauthorized:
            return
        self.assertTrue(token.rights <= set(RIGHTS))
        self.assertTrue(token.name)

    def test_too_long(self) -> None:
        """A token has at most 4 KiB; issuing a longer one fails."""
        long = CART._replace(prefix="x" * 4000)
        self.assertRaises(BadConfiguration, encode_token, long, SECRET)
        self.refused(issue(prefix="x" * 4000))

    def test_bad_name(self) -> None:
        """A name is one word, so that it is one in the log."""
        for name in ("", "a b", "a\n", "x" * 65):
            bad = CART._replace(name=name)
            self.assertRaises(BadConfiguration, encode_token, bad, SECRET)

    def test_allowed_keys(self) -> None:
        """A token allows the keys that begin with its prefix, and such prefixes."""
        for key in ("cart/", "cart/7", "cart/7/x"):
            CART.check_key(key)
        for key in ("", "cart", "carts/7", "Cart/7", "/cart/7"):
            self.assertRaises(Forbidden, CART.check_key, key)
        CART._replace(prefix="").check_key("")

    def test_allowed_rights(self) -> None:
        """A token has the rights that it names; none includes another one."""
        CART.check_right("read")
        self.assertRaises(Forbidden, CART.check_right, "admin")


class AuthFileTests(SynchronousTestCase):
    """The content of an auth file."""

    def test_lines(self) -> None:
        """Each line is a secret; blank lines and blanks around it are ignored."""
        text = f"\ufeff{SECRET.decode()} \r\n\n {OTHER.decode()}"
        self.assertEqual(parse_auth_file(text).secrets, (SECRET, OTHER))
        self.assertEqual(parse_auth_file(" \n").secrets, ())

    def test_comments(self) -> None:
        """Comments sign nothing, keep the numbers of lines, and may follow a secret."""
        old, slashes = SECRET.decode(), "//" + "A" * 41 + "="
        comments = ["#" * 40, "-=" * 20, f"#{old}", f";{old}", f"//{old}", "# für uns"]
        lines = ["", *comments, f"{old}  # shop", f"\\#{old}", slashes]
        found = parse_auth_file("\n".join(lines))
        wanted = {7: SECRET, 8: b"#" + SECRET, 9: slashes.encode()}
        self.assertEqual(found, (wanted, set(), ()))

    def test_bad_revocations(self) -> None:
        """A mistyped revocation that never was a secret is refused as a revocation."""
        for line in (
            *("Revoked shop", "revoke shop", "revoked: shop", "revoked:shop"),
            *("revoked", "revoked shop, cart", "revoked shop#old", '"revoked shop"'),
            *("shop/0123456789abcdef", f"revoked {encode_token(CART, SECRET)}"),
        ):
            error = self.assertRaises(BadConfiguration, parse_auth_file, f"\n{line}")
            self.assertIn("bad revocation in line 2", str(error))
            self.assertNotRegex(str(error), "shop|eyJ")

    def test_revocation_that_is_a_secret(self) -> None:
        """
        A mistyped revocation that is a valid secret still verifies tokens, signs none
        by default, and revokes what it names.
        """
        name, token = "invoice-worker-production", encode_token(CART, SECRET)
        one = f"{name}/0123456789abcdef"
        for line, revoked in (
            (f"revoked:{name}", {name}),
            (f"REVOKED={name},cart  # left", {name, "cart"}),
            (f"revoke-{one}", {one}),
            (f"revocation:{name}", set()),
            (f"revoked:{token}", set()),
            (f"rediss://:{token}@127.0.0.1:6378/0", set()),
            (token, set()),
            (one, set()),
        ):
            found = parse_auth_file(f"\n{line}\n{SECRET.decode()}")
            self.assertEqual(found.secrets, (line.split()[0].encode(), SECRET))
            self.assertEqual((found.revoked, found.signing), (revoked, [2]))
            [warning] = found.warnings("auth")
            self.assertIn("mistyped revocation, in line 2:", warning)
            self.assertNotRegex(warning, "invoice|eyJ")
            self.assertEqual(parse_auth_file(line).signing, [1])

    def test_bad_lines(self) -> None:
        """A short secret, a sentence or too many lines are an error that shows none."""
        good = SECRET.decode()
        for line in ("s" * 31, "the secret of the team for all carts", "ä" * 32):
            error = self.assertRaises(
                BadConfiguration, parse_auth_file, f"{good}\n{line}\n"
            )
            self.assertIn("line 2", str(error))
            self.assertNotIn(line, str(error))
        many = f"{good}\n" * (SECRETS_MAX + 1)
        self.assertRaises(BadConfiguration, parse_auth_file, many)
