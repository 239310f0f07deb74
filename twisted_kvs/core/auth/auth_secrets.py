"""The text of an auth file: the secrets that sign access tokens, and revocations."""

from __future__ import annotations

import re
from typing import NamedTuple

from twisted_kvs.core.errors import BadConfiguration

from .access_tokens import NAME, AccessToken, token_id
from .client_tokens import encode_token
from .secret_lines import secret_lines

SECRET_CHARACTERS_MIN = 32
"""Minimum length of a secret in an auth file.  HMAC-SHA256 needs 256 bits: the holder
of a token could find a shorter secret by brute force."""
SECRETS_MAX = 100
"""Limit for the secrets in an auth file: an invalid token is tried against each."""
REVOKED_MAX = 1000
"""Limit for the revocations in an auth file, which a node reads every second."""

_SECRET = re.compile(rf"([!-~]{{{SECRET_CHARACTERS_MIN},}})(?:\s+#.*)?")
"""Matches a line of an auth file: a secret without blanks, and an optional comment."""
_NAME_OR_ID = NAME + "(?:/[0-9a-f]{16})?"
_REVOKED = re.compile(rf"revoked\s+({_NAME_OR_ID})(?:\s+#.*)?")
"""Matches a line that revokes one token, or all tokens with a name."""
_TYPO = re.compile(rf"\W*(?i:revo[ck])|{NAME}/[0-9a-f]{{16}}$|.{{,99}}eyJ[\w-]+\.eyJ")
"""Matches a mistyped revocation: a word that begins with "revok" or "revoc", the id of
a token, or a token."""
_CLEAR_TYPO = re.compile(rf"(?i:revoked?)[-_:=,]({_NAME_OR_ID}(?:,{_NAME_OR_ID})*),?")
"""Matches a mistyped revocation that leaves no doubt about what it revokes."""
_HOW_TO_REVOKE = "'revoked NAME', in lower case and with one name, as from: kvs revoke"


class AuthSecrets(NamedTuple):
    """The parsed auth file: the secrets that sign the access tokens of clients."""

    by_line: dict[int, bytes]
    """The secrets by their position among the non-blank lines, from 1, in the order of
    the file.  Comments are counted, so that the positions stay when a secret is
    commented out."""
    revoked: frozenset[str] = frozenset()
    """The names of clients, and the ids of single tokens, that are refused."""
    mistyped_lines: tuple[int, ...] = ()
    """The lines, as an editor counts them, whose secrets look like mistyped
    revocations.  These secrets still verify tokens, because clients may hold tokens
    that they have signed."""

    @property
    def secrets(self) -> tuple[bytes, ...]:
        return tuple(self.by_line.values())

    @property
    def signing(self) -> list[int]:
        """
        The positions in ``by_line`` of the secrets that sign by default.  A secret that
        looks like a mistyped revocation signs only if there is no other secret.
        """
        valid = [n for n, key in self.by_line.items() if not _TYPO.match(key.decode())]
        return valid or list(self.by_line)

    def warnings(self, path: object) -> list[str]:
        """Return a warning about mistyped revocations, if any; it shows no secret."""
        lines = ", ".join(map(str, self.mistyped_lines))
        warning = (
            f"the auth file {path} has a secret that looks like a mistyped revocation, "
            f"in line {lines}: anyone who guesses it can "
            f"issue tokens; replace it with a random secret, or with {_HOW_TO_REVOKE}"
        )
        return [warning] if self.mistyped_lines else []

    def sign(self, token: AccessToken, line: int) -> str:
        """Return a new token, signed with the secret ``by_line[line]``."""
        text = encode_token(token, self.by_line[line])
        # If an identical token was revoked, add a second to the expiry, which gives the
        # token a new id.
        if token_id(token.name, text.encode()) in self.revoked:
            return self.sign(token._replace(expires_s=token.expires_s + 1), line)
        return text


def parse_auth_file(text: str) -> AuthSecrets:
    """
    Return the secrets in an auth file, one per line; without any, no token is valid.

    A line such as ``revoked:NAME`` is clearly a mistyped revocation.  If it is long
    enough to be a secret, it counts both as a secret and as a revocation.

    :raises BadConfiguration: if a line is no secret, revocation or comment, or there
        are too many.  The message shows nothing of the file.
    """
    secrets, revoked, typos = {}, set(), {}
    for ordinal, (number, line, is_comment) in enumerate(secret_lines(text), 1):
        if is_comment:
            continue
        if secret := _SECRET.fullmatch(line):
            secrets[ordinal] = secret[1].encode()
            if _TYPO.match(secret[1]):
                match = _CLEAR_TYPO.fullmatch(secret[1])
                typos[number] = match[1].split(",") if match else []
        elif revocation := _REVOKED.fullmatch(line):
            revoked.add(revocation[1])
        elif _TYPO.match(line):
            raise BadConfiguration(
                f"got a bad revocation in line {number}, expected {_HOW_TO_REVOKE}"
            )
        else:
            raise BadConfiguration(
                f"got a bad secret in line {number}, expected at least "
                f"{SECRET_CHARACTERS_MIN} visible ASCII characters without spaces, as "
                "from: openssl rand -hex 32"
            )
    if len(secrets) > SECRETS_MAX:
        raise BadConfiguration(
            f"got {len(secrets)} secrets, expected at most {SECRETS_MAX}"
        )
    if len(revoked) > REVOKED_MAX:
        raise BadConfiguration(
            f"got {len(revoked)} revocations, expected at most {REVOKED_MAX}; delete "
            "the lines of tokens that have expired"
        )
    revoked.update(*typos.values())
    return AuthSecrets(secrets, frozenset(revoked), tuple(typos))
