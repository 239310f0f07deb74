"""
The cluster's shared secrets, and the keys derived from them.

Invariants: keys for different uses are independent, so a signature made for one use is
never valid for another.  No key reveals its secret.  Derivation is HKDF (RFC 5869) with
SHA-256 and one block of output.

Rule: R18, payload and envelope.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Iterable, Sequence

from twisted_kvs.core.errors import BadConfiguration

from .secret_lines import ESCAPE_ADVICE, secret_lines

DEFAULT_SECRET = b"twisted-kvs default secret: stops accidents, not attackers"
"""The publicly known secret of a cluster whose operator has set none."""
DEFAULT_LINE = "default"
"""A line in a secret file that stands for ``DEFAULT_SECRET``."""
FINGERPRINT_BYTES = 16
MARK_BYTES = 8

_SALT = b"twisted-kvs v1"


class Secrets:
    """
    Keys and fingerprints of one or more secrets; the first signs, all verify.

    With several secrets a cluster can change its secret without downtime: first all
    nodes accept the new one, then they sign with it.
    """

    def __init__(self, secrets: Sequence[bytes], label: int = 1) -> None:
        """
        :param secrets: the secret that signs comes first; duplicates are ignored.
        :param label: clusters with the same secrets and different labels have
            independent keys and fingerprints.
        :raises BadConfiguration: if there is no secret, or one is empty.
        """
        if not secrets or not all(secrets):
            raise BadConfiguration(
                "got no secret or an empty one, expected at least one"
            )
        self._secrets = roots = tuple(dict.fromkeys(secrets))
        if label != 1:
            roots = tuple(_derive(secret, b"label %d" % label) for secret in roots)
        self.token_keys = tuple(_derive(secret, b"token") for secret in roots)
        """The HMAC keys for causal payloads and feed checkpoints, one for each
        secret."""
        self.peer_keys = tuple(_derive(secret, b"peer") for secret in roots)
        """The HMAC keys for messages between nodes, one for each secret."""
        self.fingerprints = tuple(
            _derive(secret, b"fingerprint")[:FINGERPRINT_BYTES].hex()
            for secret in roots
        )
        """Hashes that identify the secrets on disk and in logs, without revealing
        them."""
        self.is_default = hmac.compare_digest(self._secrets[0], DEFAULT_SECRET)
        """Whether this node signs with the publicly known secret."""
        self.accepts_default = DEFAULT_SECRET in self._secrets
        self.is_only_default = self._secrets == (DEFAULT_SECRET,)
        """False during a change from the public secret to another one."""

    def marks(self, auth_secrets: Iterable[bytes]) -> tuple[bytes, ...]:
        """
        Return a keyed hash of ``auth_secrets`` for each secret of the cluster.

        Nodes compare these hashes to detect that their auth files differ.  Only a node
        that has the cluster's secret can check a guessed secret against a hash.
        """
        use = b"auth file " + b"\n".join(sorted(set(auth_secrets)))
        return tuple(_derive(secret, use)[:MARK_BYTES] for secret in self._secrets)

    def labelled(self, label: int) -> Secrets:
        """Return independent keys of the same secrets; each group has its own label."""
        return Secrets(self._secrets, label)


def begin_mac(key: bytes, beginning: bytes = b"") -> hmac.HMAC:
    """Return an HMAC-SHA256 for many messages with the same key and beginning."""
    return hmac.new(key, beginning, hashlib.sha256)


def finish_mac(begun: hmac.HMAC, remainder: bytes) -> bytes:
    """Return the HMAC of the beginning and a remainder; ``begun`` stays as it is."""
    mac = begun.copy()
    mac.update(remainder)
    return mac.digest()


def parse_secret_file(text: str) -> tuple[bytes, ...]:
    """
    Return the secrets in a file, one per line.

    Comments, blank lines, and blanks around a secret are ignored.

    :returns: in the order of the file; the line ``default`` gives ``DEFAULT_SECRET``.
    :raises BadConfiguration: if there is no secret, or one is not UTF-8.  The message
        shows nothing of the file.
    """
    lines, secrets = secret_lines(text), []
    for number, line, is_comment in lines:
        if "\0" in line and not is_comment:
            # Refuse UTF-16: each of its line ends would be a secret of one zero byte.
            raise BadConfiguration(
                f"got a zero byte in line {number}, as in UTF-16; save the whole file "
                "as UTF-8"
            )
        try:
            if not is_comment:
                secrets.append(
                    DEFAULT_SECRET if line == DEFAULT_LINE else line.encode()
                )
        except UnicodeEncodeError:
            raise BadConfiguration(
                f"got a secret that is not UTF-8 in line {number}; save the file as "
                "UTF-8"
            ) from None
    if not lines:
        raise BadConfiguration("got an empty secret file, expected one secret per line")
    if not secrets:
        raise BadConfiguration(
            f"got only comments, expected one secret per line; {ESCAPE_ADVICE}"
        )
    return tuple(secrets)


def _derive(secret: bytes, use: bytes) -> bytes:
    # The first step hashes the secret as message and not as key.  HMAC pads and hashes
    # its keys, so two different secrets could give the same key.
    extracted = hmac.digest(_SALT, secret, hashlib.sha256)
    return hmac.digest(extracted, use + b"\x01", hashlib.sha256)
